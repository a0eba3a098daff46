// Socket.IO's adapter. It keeps the rooms of this worker's sockets as the stock one does, and leaves delivery to the
// nodes.
"use strict";

const { canonicalName, decodeRoom, encodeRoom, encodeRooms, objectNames } = require("../common/rooms");
const { deserialize } = require("../common/values");

/** @import { BroadcastOptions } from "socket.io-adapter" */
/** @import { Epoch } from "../clients/generations" */

/** Selects no socket. Without any room, it would select all. */
const NO_SOCKETS = { rooms: new Set([""]), except: new Set([""]) };
/** In `except`, tells a node that `rooms` lists the ids of the receivers. No room is encoded as this name. */
const BY_SID = "\0sids";

/** @param {import("../worker").Worker} worker @returns {typeof import("socket.io-adapter").Adapter} */
function createAdapter(worker) {
  const { bindings, internals, namespaces, outbox, currentRerun } = worker;

  /**
   * Returns false if a rerun changes the rooms of another client.
   * @param {string} sid
   * @param {Iterable<string>} rooms
   * @param {boolean} join
   */
  function changeRooms(sid, rooms, join) {
    const [binding, rerun] = [bindings.get(sid), currentRerun()];
    if (rerun && binding && binding.client !== rerun.client) return false;
    if (join) binding?.guard?.recordJoin(rooms);
    if (rerun) {
      if (binding && join) binding.guard.joins += [...rooms].filter((room) => room !== sid).length;
      return true;
    }
    binding?.changeRooms(rooms, join);
    return true;
  }

  /**
   * True if a rerun changes the rooms of a socket that ends in the rooms which it has entered already.
   * @param {string} sid
   */
  function isReplayed(sid) {
    return Boolean(currentRerun() && bindings.get(sid)?.guard.hasEnteredRooms);
  }

  /**
   * Finds a moved socket that is still in its middleware. It is in its rooms already, so its node would apply a
   * `socketsJoin` of that middleware to it, unseen by the checks of the set-up.
   * @param {string} sid
   */
  function findSocketInSetUp(sid) {
    const binding = bindings.get(sid);
    return binding?.isInLiveSetUp ? binding.socket : undefined;
  }

  return class MoimAdapter extends internals.Adapter {
    #ns;
    #isSilent = false;

    /** @param {import("socket.io").Namespace} nsp */
    constructor(nsp) {
      super(nsp);
      // A name with half a surrogate pair would make a frame invalid.
      this.#ns = Buffer.from(nsp.name).toString();
      if (this.#ns !== "/") namespaces.add(this.#ns);
      internals.adoptNamespace(nsp, () => worker.startup.checkRecovery());
      if (nsp.adapter?.eventNames?.().some((name) => String(name).endsWith("-room"))) {
        worker.settings.warn(
          "a listener for the adapter's room events was lost, because moim() replaces the adapter. " +
            "Add it after that call",
        );
      }
    }

    /** @param {string} name @param {unknown[]} args */
    emit(name, ...args) {
      return !this.#isSilent && super.emit(name, ...args);
    }

    /**
     * Takes a socket out of its rooms without room events, because it is still in them on another worker.
     * @param {string} sid
     */
    forget(sid) {
      this.#silently(true, () => super.delAll(sid));
    }

    async serverCount() {
      return worker.serverCount;
    }

    /** @param {string} sid @param {Set<string>} rooms */
    addAll(sid, rooms) {
      namespaces.add(this.#ns);
      if (changeRooms(sid, rooms, true)) this.#silently(isReplayed(sid), () => super.addAll(sid, rooms));
    }

    /** @param {string} sid @param {string} room */
    del(sid, room) {
      if (!changeRooms(sid, [room], false)) return;
      // The socket may have joined the room as another object with the same JSON, or as its text.
      const [own, name] = [this.sids.get(sid), canonicalName(encodeRoom(room))];
      const same = own && !own.has(room) ? [...own].filter((other) => canonicalName(encodeRoom(other)) === name) : [];
      for (const each of same.length > 0 ? same : [room]) this.#silently(isReplayed(sid), () => super.del(sid, each));
    }

    /** @param {string} sid */
    delAll(sid) {
      if (changeRooms(sid, this.sids.get(sid) ?? [], false)) super.delAll(sid);
    }

    /** @param {{ id?: number, data: unknown[] }} packet @param {BroadcastOptions} options */
    broadcast(packet, options) {
      // With recovery, `socket.emit` comes here too.
      const [room] = options.rooms;
      const receiver = options.rooms.size === 1 ? bindings.get(room) : undefined;
      const rerun = currentRerun();
      if (rerun)
        return void rerun[receiver?.client === rerun.client ? "mute" : "muteBroadcast"](
          packet.data[0],
          packet.id !== undefined,
        );
      if (worker.shutdown?.missesClients) {
        worker.settings.warn(
          "a signal handler emitted an event after this worker's clients were disconnected. " +
            "To reach them, set signals to [], emit, and then await stop(io)",
        );
      }
      this.#notifyOutgoing(packet, options);
      // The log takes no event with an ack, and none before the session is open.
      if (packet.id !== undefined || receiver?.phase === "connecting") {
        return bindings.get(room)?.emit(packet.data, packet.id, options.flags?.volatile);
      }
      const to = this.#select(options);
      const isFenced = outbox.needsFence && !receiver && !options.flags?.local;
      if (to)
        outbox.broadcast(to, internals.encode(packet.data), { volatile: Boolean(options.flags?.volatile), isFenced });
    }

    /**
     * @param {{ data: unknown[] }} packet
     * @param {BroadcastOptions} options
     * @param {(count: number) => void} onCount
     * @param {(...args: any[]) => void} onAck
     */
    broadcastWithAck(packet, options, onCount, onAck) {
      // socket.io expects one count from each server.
      const { serverCount } = worker;
      const report = (/** @type {number} */ count) =>
        Array.from({ length: serverCount }, (_, index) => onCount(index === 0 ? count : 0));
      const to = !currentRerun()?.mute(packet.data[0], true) && this.#select(options);
      if (!to) return void report(0);
      this.#notifyOutgoing(packet, options);
      const message = { type: "broadcast", to, volatile: options.flags?.volatile };
      if (outbox.needsFence) outbox.fence(to.ns);
      worker.collectAcks(message, packet.data, options.flags?.timeout ?? 0, onAck, report);
    }

    /** @param {BroadcastOptions} options */
    async fetchSockets(options) {
      const own = this.#ownSockets(options);
      if (options.flags?.local) return own;
      const to = this.#selectOthers(
        options,
        own.map(({ id }) => ({ sid: id })),
      );
      const responses = await worker.queries.run({ type: "fetch_sockets", to });
      if (responses.length === 0)
        worker.settings.warn("fetchSockets returned only this worker's sockets, because no node is reachable");
      const others = responses.flat().map(({ sid, rooms, handshake, data }) => {
        const ordered = rooms.includes(sid) ? new Set([sid, ...rooms]) : rooms;
        return {
          id: sid,
          rooms: Array.from(ordered, decodeRoom),
          handshake: JSON.parse(handshake || "{}"),
          data: deserialize(data),
        };
      });
      // A client that recovers is on two nodes for a moment. A rerun sees the sockets of its batch only in the rooms
      // that they have so far.
      const unique = new Map(
        others
          .filter(({ id }) => !currentRerun() || bindings.get(id)?.phase !== "restoring")
          .map((socket) => [socket.id, socket]),
      );
      return [...own, ...unique.values()].sort((a, b) => a.handshake.issued - b.handshake.issued);
    }

    /** @param {Set<string>} rooms */
    async sockets(rooms) {
      return new Set((await this.fetchSockets({ rooms })).map(({ id }) => id));
    }

    /** The Redis adapter has this method too. */
    async allRooms() {
      return new Set((await this.fetchSockets({ rooms: new Set() })).flatMap(({ rooms }) => [...rooms]));
    }

    /** @param {BroadcastOptions} options @param {string[]} rooms */
    addSockets(options, rooms) {
      this.#forAll(
        options,
        (socket) => socket.join(rooms),
        (to) => outbox.changeRooms(to, encodeRooms(rooms), true),
      );
    }

    /** @param {BroadcastOptions} options @param {string[]} rooms */
    delSockets(options, rooms) {
      const names = encodeRooms(rooms);
      this.#forAll(
        options,
        (socket) => rooms.forEach((room) => socket.leave(room)),
        (to) => outbox.changeRooms(to, [...names, ...objectNames(names)], false),
      );
    }

    /** @param {BroadcastOptions} options @param {boolean} close */
    disconnectSockets(options, close) {
      // A handler that ends a user's other sockets would find the moved one in its restored rooms.
      if (currentRerun()) return;
      this.#forAll(
        options,
        (socket) => socket.disconnect(close),
        (to) => {
          worker.method?.beforeDisconnect?.(worker, to);
          outbox.disconnectSockets(to, Boolean(close));
        },
      );
    }

    /** @param {any[]} args */
    serverSideEmit(args) {
      const callback = typeof args.at(-1) === "function" ? args.pop() : undefined;
      if (currentRerun()?.mute(args[0], Boolean(callback))) return void callback?.(null, []);
      worker.serverEvents.send(this.#ns, args, callback);
    }

    /** Undefined if no socket is selected. @param {BroadcastOptions} options */
    #select(options) {
      if (!options.flags?.local) return this.#selectOthers(options, []);
      const rooms = this.#ownSockets(options).map(({ id }) => id);
      return rooms.length > 0 ? { ns: this.#ns, rooms, except: [BY_SID] } : undefined;
    }

    /**
     * Nodes of a released version ignore `own`, so `except` has those sids too.
     * @param {BroadcastOptions} options
     * @param {Epoch[]} own
     */
    #selectOthers({ rooms, except = new Set() }, own) {
      namespaces.add(this.#ns);
      return {
        ns: this.#ns,
        rooms: encodeRooms(rooms),
        except: encodeRooms(except).concat(own.map(({ sid }) => sid)),
        own: own.filter(({ sid }) => !except.has(sid)),
      };
    }

    /** @param {boolean} isSilent True to raise no room events. @param {() => void} change */
    #silently(isSilent, change) {
      this.#isSilent = isSilent;
      try {
        change();
      } finally {
        this.#isSilent = false;
      }
    }

    /**
     * A socket that is leaving counts only for `io.local`. Its node orders the other calls with the move.
     * @param {BroadcastOptions} options @param {(sid: string) => unknown} [findUnlisted]
     */
    #ownSockets({ rooms, except = new Set(), flags }, findUnlisted) {
      const isOwn = (/** @type {string | undefined} */ phase) =>
        phase !== "released" && (phase !== "leaving" || flags?.local);
      const withTexts = (/** @type {Set<string>} */ rooms) =>
        new Set([...rooms, ...encodeRooms(rooms).map(decodeRoom)]);
      return internals
        .selectLocal(this, { rooms: withTexts(rooms), except: withTexts(except) }, findUnlisted)
        .filter(({ id }) => isOwn(bindings.get(id)?.phase));
    }

    /**
     * Changes the own sockets, and then those of other workers. The client of an own socket may just have recovered
     * elsewhere. The log then refuses the first change, and a node knows of that recovery when it gets the second one.
     * @param {BroadcastOptions} options @param {(socket: import("socket.io").Socket) => void} changeOwn
     * @param {(to: import("./outbox").Selection) => void} changeOthers
     */
    #forAll(options, changeOwn, changeOthers) {
      const sockets = this.#ownSockets(options, worker.rules.hasLiveSetUp ? findSocketInSetUp : undefined);
      const own = sockets.map(({ id }) => ({
        sid: id,
        generation: worker.hasRecovery ? bindings.get(id)?.origin.generation : undefined,
      }));
      const isLocal = options.flags?.local;
      if (currentRerun() || (isLocal && !own.some(({ generation }) => generation))) return sockets.forEach(changeOwn);
      worker.queries.sendWaiting();
      outbox.beforeRepeating(() => sockets.forEach(changeOwn));
      changeOthers(this.#selectOthers(isLocal ? NO_SOCKETS : options, own));
    }

    /** @param {object} packet @param {BroadcastOptions} options */
    #notifyOutgoing(packet, options) {
      if (worker.hasOutgoingListeners)
        for (const socket of this.#ownSockets(options)) internals.notifyOutgoing(socket, packet);
    }
  };
}

exports.createAdapter = createAdapter;
