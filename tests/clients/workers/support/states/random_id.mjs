// A middleware draws a random id, which the `connection` handler uses as a room and keeps in its closure.
import { randomUUID } from "node:crypto";

export function serve(nsp) {
  nsp.use((socket, next) => {
    socket.userId = randomUUID();
    next();
  });
  nsp.on("connection", (socket) => {
    const { userId } = socket;
    socket.join(userId);
    nsp.emit("user connected", userId);
    socket.on("note to self", (ack) => {
      nsp.to(socket.userId).emit("note", userId);
      ack(socket.userId, socket.rooms.size);
    });
  });
}

export const round = () => [["note to self"]];
