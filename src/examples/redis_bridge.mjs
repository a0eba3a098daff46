// Lets workers exchange broadcasts with servers and emitters that still use @socket.io/redis-adapter.
// It needs the packages redis (4 or later) and notepack.io. The guide is src/docs/extend/redis.md in moim's repository.
//
//   await moim(io);
//   await bridgeRedis(io, process.env.REDIS_URL, "socket.io");
import msgpack from "notepack.io";
import { createClient } from "redis";

/** Marks what workers publish. They ignore it, because the nodes have delivered it already. */
const WORKER_UID = "moim";
const KEY_CHECK_INTERVAL_MS = 10_000;

/**
 * Call this once in every worker, after `moim(io)`. It resolves to a function that closes the connections to Redis.
 * @param {import("socket.io").Server} io
 * @param {string} url
 * @param {string | { key?: string }} [adapterKey] the Redis adapter's `key`, or its options
 */
export async function bridgeRedis(io, url, adapterKey = {}) {
  const key = (typeof adapterKey === "string" ? adapterKey : adapterKey.key) || "socket.io";
  const report = (/** @type {Error} */ error) => console.error(`Redis bridge: ${error.message}`);
  const publisher = createClient({ url, disableOfflineQueue: true }).on("error", report);
  const subscriber = createClient({ url }).on("error", report);
  await Promise.all([publisher.connect(), subscriber.connect()]);

  // Every namespace has an adapter of this class, including those that are created later.
  const { prototype } = /** @type {any} */ (io.adapter());
  const { broadcast } = prototype;

  /** @param {object} packet @param {{ rooms: Set<string>, except?: Set<string>, flags?: { local?: boolean } }} options */
  prototype.broadcast = function (packet, options) {
    const rooms = [...options.rooms];
    // With recovery, `socket.emit` is a broadcast too.
    const isForOwnSocket = rooms.length === 1 && this.nsp.sockets.has(rooms[0]);
    if (!options.flags?.local && !isForOwnSocket) {
      const channel = `${key}#${this.nsp.name}#${rooms.length === 1 ? `${rooms[0]}#` : ""}`;
      const selection = { rooms, except: [...(options.except ?? [])], flags: options.flags };
      const message = msgpack.encode([WORKER_UID, { ...packet, nsp: this.nsp.name }, selection]);
      publisher.publish(channel, message).catch(report);
    }
    broadcast.call(this, packet, options);
  };

  /** Each worker delivers to its own sockets, as each old server does. @param {Buffer} message */
  function deliver(message) {
    try {
      const [uid, packet, { rooms, except, flags }] = msgpack.decode(message);
      if (uid === WORKER_UID) return;
      const options = { rooms: new Set(rooms), except: new Set(except), flags: { ...flags, local: true } };
      io._nsps.get(packet.nsp ?? "/")?.adapter.broadcast(packet, options);
    } catch (/** @type {any} */ error) {
      report(error);
    }
  }
  await subscriber.pSubscribe(`${key}#*`, deliver, true);

  const knownKeys = new Set([key]);
  /** Each old server subscribes to a channel `KEY-request#NAMESPACE#`. Some may start later than this worker. */
  async function warnOfOtherKeys() {
    for (const channel of await publisher.pubSubChannels("*-request#/*")) {
      const [other] = channel.split("-request#/");
      if (knownKeys.has(other)) continue;
      knownKeys.add(other);
      console.warn(
        `Redis bridge: found servers with the key ${JSON.stringify(other)}, but the bridge uses ${JSON.stringify(key)}. ` +
          "If they belong to this app, pass their key to bridgeRedis, or they and the workers miss each other's events",
      );
    }
  }
  const keyCheck = setInterval(() => warnOfOtherKeys().catch(report), KEY_CHECK_INTERVAL_MS).unref();
  await warnOfOtherKeys().catch(report);

  return async () => {
    clearInterval(keyCheck);
    prototype.broadcast = broadcast;
    await Promise.all([publisher.quit(), subscriber.quit()]);
  };
}
