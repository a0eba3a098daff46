// An event sets a variable of the closure, a property of the socket and a counter of the process.
export const replay = ["add user"];

export function serve(nsp, memory) {
  const count = (change) => memory.set("users", (memory.get("users") ?? 0) + change).get("users");
  nsp.on("connection", (socket) => {
    let isAdded = false;
    socket.on("add user", (name, ack) => {
      if (socket.username) return ack("already added");
      isAdded = true;
      socket.username = name;
      socket.broadcast.emit("user joined", name, count(1));
      ack("added");
    });
    socket.on("message", (text, ack) => {
      socket.broadcast.emit("message", socket.username, text);
      ack(isAdded, count(0));
    });
    socket.on("disconnect", () => isAdded && socket.broadcast.emit("user left", socket.username, count(-1)));
  });
}

export const setUp = (user) => [
  ["add user", user],
  ["add user", "another name"],
];
export const round = (_user, other) => [["message", `hello, ${other}`]];
