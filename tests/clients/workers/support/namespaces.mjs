// What the tests of many namespaces and sockets share.
import { http } from "../../harness/http.mjs";
import { eventually } from "../../harness/wait.mjs";

/// Waits until a node holds this many dynamic namespaces.
export function holdsNamespaces(node, count) {
  return eventually(`${node.name} holds ${count} dynamic namespaces`, async () =>
    (await http(node.admin, "/metrics")).text.includes(`\nmoim_dynamic_namespaces ${count}\n`),
  );
}

/// Connects to these namespaces over the connection of `client`, and resolves to the sockets. They end with that client.
export async function connectAll(client, names) {
  const sockets = names.map((name) => client.socket.io.socket(name));
  await new Promise((resolve, reject) => {
    let missing = sockets.length;
    for (const socket of sockets) socket.once("connect", () => --missing || resolve()).once("connect_error", reject);
    client.socket.once("disconnect", (reason) => {
      for (const socket of sockets) socket.close();
      reject(new Error(reason));
    });
  });
  return sockets;
}
