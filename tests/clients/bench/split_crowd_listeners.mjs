// The process that holds the listeners of `split_crowd.mjs`.
import { StockCrowd } from "../harness/stock_crowd.mjs";

const crowd = new StockCrowd(JSON.parse(process.argv[2]));
process.on("message", async ([method, ...args]) => process.send((await crowd[method](...args)) ?? null));
process.on("disconnect", () => process.exit());
