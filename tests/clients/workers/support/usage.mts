// Uses the package's types as a strict project does. It is compiled, and never run.
import type { INestApplication } from "@nestjs/common";
import { isReady, moim, stop, type HandoverOptions, type MoveOptions, type Options } from "moim";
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

const carts = new Map<string, string[]>();

export async function startWithHandover(app: INestApplication): Promise<void> {
  await moim(io, { handover: true });
  await moim(io, {
    handover: {
      version: 2,
      save: (socket) => (socket.data.name ? { cart: carts.get(socket.id) ?? [], since: new Date() } : false),
      async restore(socket, saved, { gap }) {
        carts.set(socket.data.name, saved.cart);
        socket.emit("welcome", gap);
        // @ts-expect-error the saved value has the type that `save` returns
        saved.since satisfies string;
        // @ts-expect-error the socket has the server's events
        socket.emit("welcome", "yes");
        // @ts-expect-error the socket has the server's data
        socket.data.age = 1;
        return !gap;
      },
    },
  });
  const handover: HandoverOptions<string[]> = { save: (socket) => carts.get(socket.id) ?? false, restore: (socket, cart) => carts.set(socket.id, cart) };
  await moim(io, { handover });
  app.useWebSocketAdapter(new MoimIoAdapter(app, { handover }));
  app.useWebSocketAdapter(new MoimIoAdapter(app, { handover: { save: (client) => carts.get(client.id), restore: (client, cart) => carts.set(client.id, cart) } }));
  // @ts-expect-error `restore` must accept what `save` returns
  await moim(io, { handover: { save: () => 1, restore: (_socket, saved: string) => saved } });
  // @ts-expect-error `replay` belongs to `move`
  await moim(io, { handover: { replay: ["login"] } });
  // @ts-expect-error `save` is a function
  new MoimIoAdapter(app, { handover: { save: true } });
}

io.on("connection", (socket) => {
  socket.onRelease(async () => carts.delete(socket.id)).emit("welcome", true);
  // @ts-expect-error `onRelease` returns the socket with its types
  socket.onRelease(() => {}).emit("welcome", "yes");
  // @ts-expect-error the listener gets no reason
  socket.onRelease((reason: string) => reason);
  if (!socket.replaying) socket.emit("welcome", socket.moved);
  socket.on("login", (name) => (socket.data.name = name));
  // @ts-expect-error it is read-only
  socket.moved = true;
  // @ts-expect-error the program's own types still apply
  socket.emit("welcome", "yes");
});
