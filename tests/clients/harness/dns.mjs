// A DNS server on loopback, which resolves the names of containers as Docker's does.
import { createSocket } from "node:dgram";
import { once } from "node:events";

const HEADER_BYTES = 12;
const NXDOMAIN = 3;
const TYPE_A = 1;

/// Starts a server for `addresses`, a map from names without dots to IPv4 addresses. The caller may change the map at any time.
export async function startDns(addresses, { host = "127.0.0.1", port = 0 } = {}) {
  const socket = createSocket("udp4", (query, sender) => {
    const nameEnd = query.indexOf(0, HEADER_BYTES);
    const address = addresses.get(query.toString("ascii", HEADER_BYTES + 1, nameEnd));
    const hasRecord = address && query.readUInt16BE(nameEnd + 1) === TYPE_A;
    // Id, flags, and the numbers of records in the four sections.
    const header = [query[0], query[1], 0x85, address ? 0 : NXDOMAIN, 0, 1, 0, hasRecord ? 1 : 0, 0, 0, 0, 0];
    const question = query.subarray(HEADER_BYTES, nameEnd + 5);
    // Pointer to the question's name, type A, class IN, TTL, length and address.
    const answer = hasRecord
      ? [0xc0, HEADER_BYTES, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, ...address.split(".").map(Number)]
      : [];
    socket.send(Buffer.from([...header, ...question, ...answer]), sender.port, sender.address);
  });
  await once(socket.bind(port, host), "listening");
  return { port: socket.address().port, close: () => socket.close() };
}
