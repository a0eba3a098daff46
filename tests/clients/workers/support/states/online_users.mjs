// The `connection` handler fills a map from users to socket ids, and announces it.
export function serve(nsp, online) {
  const announce = () => nsp.emit("online", [...online.keys()].sort());
  nsp.on("connection", (socket) => {
    const { user } = socket.handshake.query;
    online.set(user, socket.id);
    announce();
    socket.on("whisper", (to, ack) => {
      if (online.has(to)) nsp.to(online.get(to)).emit("whisper", user);
      ack(online.has(to));
    });
    socket.on("disconnect", () => {
      online.delete(user);
      announce();
    });
  });
}

export const options = (user) => ({ query: { user } });
export const round = (_user, other) => [["whisper", other]];
