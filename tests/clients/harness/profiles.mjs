// Profiles of Socket.IO client libraries: the requests that each one sends, and the endings that it notices.
//
// `ProfileClient` acts as a profile says, so the tests need no toolchain of another language. `source` is "run" if the profile was
// taken from the running library, and "read" if only from its source code. `src/docs/chat/clients.md` is the manual of these libraries.

/// Behaviour that most libraries share. Each profile lists its differences.
const COMMON = {
  /// Query of each request. `{sid}` stands for `&sid=…`, or for nothing in the first request.
  query: "EIO=4&transport={transport}{sid}",
  /// Headers of all requests, and further ones of the WebSocket handshake. `{host}` stands for the server's host and port.
  headers: {},
  websocketHeaders: {},
  /// First transport of the first connection, and of each later one.
  transports: { first: "polling", later: "polling" },
  /// Steps after the OPEN packet of long-polling, in their order:
  /// - "connect" sends CONNECT, and "pong" a pong that no ping has requested, both over the current transport.
  /// - "poll" starts to poll, and "pause" stops and waits for the pending requests.
  /// - "probe" sends `2probe` and waits for `3probe`. "upgrade" sends `5`.
  steps: ["connect", "poll", "probe", "pause", "upgrade"],
  /// WebSocket frames into which a packet is split.
  fragments: (packet) => [packet],
  /// CONNECT packet up to its payload, and the fields of `auth` beside the token.
  connectPrefix: "40",
  auth: {},
  /// True if it returns with its `pid` and offset.
  recovers: false,
  /// True if the app fails when the server offers recovery, which is a `pid` and offsets.
  failsOnRecovery: false,
  /// Reaction to each ending: "reconnects", "waits" for its ping timeout, or "stops" permanently.
  endings: {
    tcpEnd: "reconnects", // without a close frame
    closeFrame: "reconnects", // with code 1012
    closePacket: "reconnects", // Engine.IO's packet `1`
    beforeConnectReply: "reconnects", // any ending between OPEN and the reply to CONNECT
  },
};

const WEBSOCKET_ONLY = { first: "websocket", later: "websocket" };
const DEFLATE = { "Sec-WebSocket-Extensions": "permessage-deflate; client_max_window_bits" };

const OKHTTP_4 = {
  source: "run",
  headers: { "User-Agent": "okhttp/4.12.0", "Accept-Encoding": "gzip" },
  websocketHeaders: { "Sec-WebSocket-Extensions": "permessage-deflate" },
  endings: { closeFrame: "waits" },
};
const CSHARP = { source: "run", transports: { first: "polling", later: "websocket" }, steps: ["connect", "upgrade"] };
const SWIFT = {
  source: "read",
  query: "transport={transport}&EIO=4{sid}",
  /// Query of long-polling, if it differs from `query`.
  pollingQuery: "transport=polling&b64=1&EIO=4{sid}",
  connectPrefix: "40/,",
};

const DIFFERENCES = {
  "JavaScript 4.8 on Node.js": {
    source: "run",
    pollingQuery: "EIO=4&transport=polling&t=dgbkrjiz{sid}",
    websocketHeaders: DEFLATE,
    recovers: true,
  },
  "JavaScript 4.8 in a browser, WebSocket": {
    source: "read",
    headers: { "User-Agent": "Mozilla/5.0 (X11; Linux x86_64)", Origin: "http://{host}" },
    websocketHeaders: DEFLATE,
    transports: WEBSOCKET_ONLY,
    recovers: true,
  },
  "Dart 3.1.6": {
    source: "run",
    headers: { "User-Agent": "Dart/3.12 (dart:io)", "Accept-Encoding": "gzip" },
    websocketHeaders: DEFLATE,
    transports: WEBSOCKET_ONLY,
    recovers: true,
  },
  "Python 5.18": {
    source: "run",
    query: "transport={transport}&EIO=4{sid}&t=1767225600.123456",
    websocketHeaders: { Origin: "http://{host}" },
    steps: ["probe", "upgrade", "connect"],
    failsOnRecovery: true, // a handler with one parameter is called with two arguments
    endings: { closePacket: "stops" },
  },
  "Java 2.1.2 on OkHttp 3.13": { source: "run", headers: { "User-Agent": "okhttp/3.13.1", "Accept-Encoding": "gzip" } },
  "Java 2.1.2 on OkHttp 4.12": OKHTTP_4,
  "Java 2.1.2 on OkHttp 4.12, WebSocket, csr as a string": {
    ...OKHTTP_4,
    transports: WEBSOCKET_ONLY,
    auth: { csr: "false" },
  },
  "Java 2.1.2 on OkHttp 4.12, with the manual's recovery": { ...OKHTTP_4, recovers: true },
  "C# 3.1.2": { ...CSHARP, endings: { beforeConnectReply: "stops" } },
  "C# 4.0.3": { ...CSHARP, endings: { closeFrame: "stops", beforeConnectReply: "stops" } },
  "C# 4.0.3, WebSocket": {
    ...CSHARP,
    transports: WEBSOCKET_ONLY,
    endings: { closeFrame: "stops", beforeConnectReply: "stops" },
  },
  "Swift 16.1 on Starscream 4": { ...SWIFT, websocketHeaders: { Origin: "ws://{host}" } },
  "Swift 16.1 with useCustomEngine(false)": { ...SWIFT, endings: { tcpEnd: "waits" } },
  "Go 0.1": {
    source: "run",
    query: "EIO=4{sid}&transport={transport}",
    headers: { "User-Agent": "Go-http-client/1.1", "Accept-Encoding": "gzip" },
    steps: ["poll", "connect", "probe", "upgrade"],
    fragments: (packet) => [packet[0], packet.slice(1), ""],
    auth: { csr: false },
    failsOnRecovery: true, // it panics when it adds a `pid` to its `auth`
  },
  "C++ 3.1": {
    source: "run",
    query: "EIO=4&transport={transport}&t=1767225600",
    headers: { "User-Agent": "WebSocket++/0.8.2" },
    transports: WEBSOCKET_ONLY,
  },
  "Rust 0.6": {
    source: "read",
    query: "EIO=4{sid}&transport={transport}",
    steps: ["probe", "upgrade", "pong", "connect"],
    endings: { closePacket: "stops" },
  },
};

export const PROFILES = Object.entries(DIFFERENCES).map(([name, differences]) => ({
  name,
  ...COMMON,
  ...differences,
  endings: { ...COMMON.endings, ...differences.endings },
}));
