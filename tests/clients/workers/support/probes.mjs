// Events that a test adds to the namespace of a program.

/// `memory` is the map in which the program keeps what its sockets share.
export function addProbes(nsp, memory) {
  nsp.on("connection", (socket) => {
    socket.on("flush", (marker) => nsp.emit("flushed", marker));
    socket.on("count", (ack) => ack(nsp.sockets.size));
    // Plain socket.io cannot recover after a crash. This has a crash's effect on the program, but keeps the sessions.
    socket.on("forget", (ack) => {
      memory?.clear();
      for (const each of nsp.sockets.values())
        each.removeAllListeners("disconnect").on("disconnect", () => console.log("forgotten", each.id));
      ack();
    });
  });
}

let markers = 0;

/// Waits until the clients have all that the sender's worker has emitted so far.
export async function flush(sender, clients) {
  const marker = ++markers;
  sender.socket.emit("flush", marker);
  for (const client of clients)
    await client.until(`the marker in ${client.socket.nsp}`, () => client.values("flushed").includes(marker));
}
