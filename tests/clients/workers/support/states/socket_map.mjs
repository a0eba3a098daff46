// Events fill and empty a map by socket id.
export const replay = ["enter", "exit"];

export function serve(nsp, members) {
  nsp.on("connection", (socket) => {
    const tell = (text) => {
      const member = members.get(socket.id);
      if (member) nsp.to(member.room).emit("line", `${member.name} ${text} in ${member.room}`);
    };
    const exit = () => {
      tell("is no longer");
      socket.leave(members.get(socket.id)?.room ?? "lobby");
      members.delete(socket.id);
    };
    socket.on("enter", (member, ack) => {
      members.set(socket.id, member);
      socket.join(member.room);
      tell("arrives");
      ack();
    });
    socket.on("exit", (ack) => ack(exit()));
    socket.on("speak", (ack) => {
      tell("speaks");
      ack(Array.from(members.values(), ({ name }) => name).sort());
    });
    socket.on("disconnect", exit);
  });
}

export const setUp = (name) => [["enter", { name, room: "lobby" }], ["exit"], ["enter", { name, room: "garden" }]];
export const round = () => [["speak"]];
