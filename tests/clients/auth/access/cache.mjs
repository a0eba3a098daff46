// What an app keeps if it follows the manual. It requests something again only where the manual says so.
import { codeOf } from "../../harness/manual.mjs";

const code = codeOf("chat/cache.md", "js")
  .filter((block) => /function (update|follow)\(/.test(block))
  .join("\n");
const { update, follow } = await import(`data:text/javascript,${encodeURIComponent(code)}`);

export class Cache {
  rooms = new Map(); // name → { since, messages, upToDate, online, receipts }; the last two are `null` until they are requested
  list = null; // room → the other user of a conversation
  blocks = null;

  constructor(device) {
    this.device = device;
  }

  room(name) {
    if (!this.rooms.has(name)) {
      this.rooms.set(name, { messages: new Map(), upToDate: false, online: null, receipts: null });
      follow(this.socket, name, this.rooms.get(name));
    }
    return this.rooms.get(name);
  }

  invalidate(name, { messages = true, members = true } = {}) {
    if (messages) this.room(name).upToDate = false;
    if (members) Object.assign(this.room(name), { online: null, receipts: null });
  }

  /// Messages outlive a socket, as they do on the disk of a phone.
  listen(socket) {
    this.socket = socket;
    for (const [name, cache] of this.rooms) follow(socket, name, cache);
    socket.on("ready", ({ user, recovered }) => {
      if (recovered) return;
      if (user !== this.user) this.rooms.clear();
      Object.assign(this, { user, list: null, blocks: null });
      for (const name of this.rooms.keys()) this.invalidate(name);
    });
    socket.on("joined", ({ room, user }) => {
      if (user === this.user) this.list?.set(room, undefined);
      this.room(room).online?.set(user, undefined); // an operator can add a user who is offline
    });
    socket.on("left", ({ room, user }) => {
      if (user === this.user) this.list?.delete(room);
      this.room(room).online?.delete(user);
      this.room(room).receipts?.delete(user);
    });
    socket.on("online", ({ room, user }) => this.room(room).online?.set(user, true));
    socket.on("offline", ({ room, user }) => this.room(room).online?.set(user, false));
    socket.on("moim:receipt", ({ room, user, id }) => this.room(room).receipts?.set(user, id));
    socket.on("moim:conversation", (data) =>
      data.listed ? this.list?.set(data.room, data.with) : this.list?.delete(data.room),
    );
    socket.on("moim:blocked", ({ user, removed }) => this.blocks?.[removed ? "delete" : "add"](user));
    socket.on("moim:members", ({ room }) => this.invalidate(room, { messages: false }));
    socket.on("moim:missed", ({ room }) => this.invalidate(room, { members: false }));
  }

  /// Loads the messages of a room from the start.
  reload(name) {
    this.room(name).messages.clear();
    return update(this.socket, name, Object.assign(this.room(name), { since: null }));
  }

  /// Nothing changes while this and `fillRoom` run, so they can apply an ack after an `await`.
  async fillLists() {
    this.list ??= new Map(
      (await this.device.request("rooms", { details: true })).rooms.map((entry) => [entry.room, entry.with]),
    );
    this.blocks ??= new Set((await this.device.request("blocks", {})).users);
  }

  async fillRoom(room, { members }) {
    const cache = this.room(room);
    if (!cache.upToDate) await update(this.socket, room, cache);
    cache.upToDate = true;
    if (!members) return;
    const names = cache.online
      ? [...cache.online.keys()].filter((user) => cache.online.get(user) === undefined)
      : undefined;
    cache.online ??= new Map();
    const { users = [] } = names?.length === 0 ? {} : await this.device.request("users", { room, names });
    for (const { user, online } of users) cache.online.set(user, online);
    cache.receipts ??= new Map(
      (await this.device.request("receipts", { room })).receipts?.map(({ user, id }) => [user, id]),
    );
  }
}
