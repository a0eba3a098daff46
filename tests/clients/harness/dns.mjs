// A DNS server on loopback, which resolves the names of containers as Docker's does, or one name to a group of machines.
import { createSocket } from "node:dgram";
import { once } from "node:events";

const HEADER_BYTES = 12;
const DEFAULT_PAYLOAD_BYTES = 512;
const RESPONSE_CODES = { NOERROR: 0, SERVFAIL: 2, NXDOMAIN: 3, REFUSED: 5 };
const TRUNCATED = 0x02;
const TYPE_A = 1;

function nameOf(query) {
  const labels = [];
  for (let at = HEADER_BYTES; query[at] > 0; at += query[at] + 1)
    labels.push(query.toString("ascii", at + 1, at + 1 + query[at]));
  return labels.join(".");
}

function responseTo(query, addresses, failure) {
  const nameEnd = query.indexOf(0, HEADER_BYTES);
  const questionEnd = nameEnd + 5;
  const known = [addresses.get(nameOf(query)) ?? []].flat();
  const code = RESPONSE_CODES[failure ?? (known.length > 0 ? "NOERROR" : "NXDOMAIN")];
  const records = !failure && query.readUInt16BE(nameEnd + 1) === TYPE_A ? known : [];
  // An EDNS record after the question announces the size of the largest response.
  const payloadBytes = query.length > questionEnd ? query.readUInt16BE(questionEnd + 3) : DEFAULT_PAYLOAD_BYTES;
  // Pointer to the question's name, type A, class IN, TTL, length and address.
  const answers = records
    .map((address) => [0xc0, HEADER_BYTES, 0, 1, 0, 1, 0, 0, 0, 60, 0, 4, ...address.split(".").map(Number)])
    .filter((answer, nth) => questionEnd + (nth + 1) * answer.length <= payloadBytes);
  const flags = 0x85 | (answers.length < records.length ? TRUNCATED : 0);
  // Id, flags, and the numbers of records in the four sections.
  const header = [query[0], query[1], flags, code, 0, 1, 0, answers.length, 0, 0, 0, 0];
  return Buffer.from([...header, ...query.subarray(HEADER_BYTES, questionEnd), ...answers.flat()]);
}

/// Starts a server for `addresses`, a map from names to an IPv4 address or a list of them. The caller may change the map at any time, and
/// set the server's `failure` to the name of a response code or to "timeout".
export async function startDns(addresses, { host = "127.0.0.1", port = 0 } = {}) {
  const server = { queries: 0, failure: undefined };
  const socket = createSocket("udp4", (query, sender) => {
    server.queries += 1;
    if (server.failure === "timeout") return;
    socket.send(responseTo(query, addresses, server.failure), sender.port, sender.address);
  });
  await once(socket.bind(port, host), "listening");
  return Object.assign(server, { port: socket.address().port, close: () => socket.close() });
}
