// An asynchronous middleware turns a token into an instance of a class, which only that middleware can rebuild.
import { setImmediate } from "node:timers/promises";

class Account {
  #name;

  constructor(name) {
    this.#name = name;
  }

  describe() {
    return `account of ${this.#name}`;
  }
}

export function serve(nsp) {
  nsp.use(async (socket, next) => {
    const name = await setImmediate(socket.handshake.auth.token?.split("token of ")[1]);
    if (!name) return next(new Error("unknown token"));
    socket.account = new Account(name);
    next();
  });
  nsp.on("connection", (socket) => {
    socket.on("whoami", (ack) => {
      socket.data.requests = (socket.data.requests ?? 0) + 1;
      ack(socket.account.describe(), socket.data);
    });
  });
}

export const options = (user) => ({ auth: { token: `token of ${user}` } });
export const round = () => [["whoami"]];
