// An event joins a room and keeps nothing else, so it does not have to run again.
export const skip = ["open scene"];

export function serve(nsp) {
  nsp.on("connection", (socket) => {
    socket.on("open scene", (scene, ack) => {
      socket.join(scene);
      socket.to(scene).emit("new user", socket.id);
      ack();
    });
    socket.on("update", (scene, ack) => {
      socket.to(scene).emit("updated", scene, socket.id);
      ack([...socket.rooms].filter((room) => room !== socket.id).sort());
    });
  });
}

export const setUp = (user) => [
  ["open scene", "shared"],
  ["open scene", user],
];
export const round = (_user, other) => [
  ["update", "shared"],
  ["update", other],
];
