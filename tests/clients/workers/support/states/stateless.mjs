// A whiteboard, which keeps nothing.
export function serve(nsp) {
  nsp.on("connection", (socket) => {
    socket.on("draw", (line, ack) => {
      socket.broadcast.emit("drawn", line, socket.id);
      ack();
    });
  });
}

export const round = (user) => [["draw", { color: "빨강", points: Buffer.from(user) }]];
