// The primary of node:cluster, with one process of `stopping.mjs`. At SIGUSR2 it stops that process as `config.method` says.
import cluster from "node:cluster";
import { fileURLToPath } from "node:url";

const config = JSON.parse(process.argv[2]);

cluster.setupPrimary({ exec: fileURLToPath(new URL("stopping.mjs", import.meta.url)) });
const worker = cluster.fork();
const METHODS = {
  disconnect: () => worker.disconnect(),
  kill: () => worker.kill(),
  exit: () => process.exit(),
  message: () => worker.send("shutdown"),
};
process.on("SIGUSR2", METHODS[config.method]);
