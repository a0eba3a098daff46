// The handler of an event adds further listeners.
export const replay = ["join call"];

export function serve(nsp) {
  nsp.on("connection", (socket) => {
    socket.on("join call", (call, peer, ack) => {
      socket.join(call);
      socket.to(call).emit("peer joined", peer);
      socket.prependListener("wave", () => socket.to(call).emit("peer waved", peer));
      socket.on("disconnect", () => socket.to(call).emit("peer left", peer));
      ack();
    });
    socket.on("wave", (ack) => ack());
  });
}

export const setUp = (user) => [["join call", "stand-up", user]];
export const round = () => [["wave"]];
