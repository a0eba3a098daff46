// Uses the package's types as a strict project does. It is compiled, and never run.
import type { INestApplication } from "@nestjs/common";
import { isReady, moim, stop, type MoveOptions, type Options } from "moim";
import { MoimIoAdapter } from "moim/nest";
import { Server } from "socket.io";

const io = new Server<{ login(name: string): void }, { welcome(moved: boolean): void }, {}, { name: string }>();
const move: MoveOptions = { replay: ["login"], skip: ["open"], version: 2 };
const options: Options = { move, nodes: ["moim-1:3100"], token: "", ca: Buffer.alloc(0), name: "chat", emitOnly: false, stopTimeout: 1000 };

export async function start(app: INestApplication): Promise<void> {
  await moim(io);
  await moim(io, { ...options, signals: ["SIGTERM"], warn: (message) => console.warn(message.trim()) });
  await moim(io, { program: "chat", enabled: process.env.NODE_ENV !== "test" });
  if (isReady(io) satisfies boolean) await stop(io);
  app.useWebSocketAdapter(new MoimIoAdapter(app, { move: true }));
  // @ts-expect-error `replay` is a list
  await moim(io, { move: { replay: "login" } });
  // @ts-expect-error a namespace is no server
  await moim(io.of("/"));
  // @ts-expect-error there is no such option
  new MoimIoAdapter(app, { replay: [] });
}

io.on("connection", (socket) => {
  if (!socket.replaying) socket.emit("welcome", socket.moved);
  socket.on("login", (name) => (socket.data.name = name));
  // @ts-expect-error it is read-only
  socket.moved = true;
  // @ts-expect-error the program's own types still apply
  socket.emit("welcome", "yes");
});
