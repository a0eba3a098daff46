// The listeners of `overload.mjs`. They have a process of their own, so that their reconnects do not delay the measured acks.
import { StockCrowd } from "../harness/stock_crowd.mjs";

const crowd = new StockCrowd(JSON.parse(process.argv[2]));
process.on("message", async ([method, ...args]) => process.send((await crowd[method](...args)) ?? null));
process.on("disconnect", () => process.exit());
