// A middleware of the engine loads a session by its cookie.
export function serve(nsp) {
  nsp.server.engine.use((request, _response, next) => {
    setImmediate(() => {
      request.session = { user: request.headers.cookie?.match(/session=(\w+)/)[1] };
      next();
    });
  });
  nsp.on("connection", (socket) => {
    socket.join(socket.request.session.user);
    socket.on("poke", (other, ack) => {
      nsp.to(other).emit("poked", socket.request.session.user);
      ack(socket.handshake.headers.cookie);
    });
  });
}

export const options = (user) => ({ extraHeaders: { cookie: `theme=dark; session=${user}` } });
export const round = (_user, other) => [["poke", other]];
