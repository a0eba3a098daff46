// Uses the types of `moim/client` as a front end does. `package.test.mjs` compiles this file.
import { createSocket, send } from "moim/client";
import { io, type Socket } from "socket.io-client";

const chat = createSocket(io, "https://chat.example", { token: async () => "token" });
export const stock: Socket = chat;
(await send(chat, "join", "lobby")).room.trim();
await send(chat, "search", { query: "roses" });
// @ts-expect-error
await send(chat, "react", { room: "lobby" });
await send(createSocket<Socket>(io), "join", { game: 7 }, { timeout: 5000 });
