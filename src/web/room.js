"use strict";

/// An id below that of any message. Ids are counters of equal length, so they sort as text.
const LOWEST_ID = "00000000000";
/// Messages that a tab keeps of a room. Older ones are read again when somebody scrolls up to them.
const MESSAGES_MAX = 2000;
const NOTES_MAX = 200;

/// What the page adds to a room of the store: an unsent text, the members, and notes such as "Ada joined".
class Room {
  static notes = 0;

  constructor(name, draft = "") {
    this.name = name;
    this.draft = draft;
    this.item = null; // its place in the list of rooms
    /// Null until the server has listed them.
    this.members = null;
    /// False if `members` may be out of date about who is online.
    this.isPresenceKnown = false;
    /// The other user of a direct conversation; `null` if that user was deleted.
    this.with = undefined;
    /// True for a conversation whose room is not known. Its name is one that no room can have.
    this.isDraft = false;
    /// Its entry in the store's list of rooms.
    this.entry = null;
    /// Originals of replies that are older than the loaded messages: id → message, or `null` if it is gone.
    this.quoted = new Map();
    this.notes = [];
    /// True if the room has dropped old messages; undefined until the server was asked.
    this.hasExpired = undefined;
    /// The newest messages of a conversation that the user has left; null until they are requested.
    this.leftMessages = null;
    /// Closes its history in the store; null until the room is shown for the first time.
    this.close = null;
  }

  /// The part of a request that names this room.
  get address() {
    return this.with ? { to: this.with } : { room: this.name };
  }

  get target() {
    return this.isDraft ? { to: this.with } : this.name;
  }

  get history() {
    const history = store.getHistory(this.target);
    return history.error && this.leftMessages ? { ...history, messages: this.leftMessages } : history;
  }

  get isLoaded() {
    return this.history.loaded;
  }

  get title() {
    return this.with === undefined ? this.name : `@${this.with ?? "deleted user"}`;
  }

  /// The messages with the notes between them, then the messages of this tab that are not sent yet.
  get entries() {
    const { messages, pending, hasOlder, error } = this.history;
    const isCut = hasOlder || this.hasExpired;
    const notes = this.notes.filter(({ id }) => !isCut || id > (messages[0]?.id ?? ""));
    if (this.hasExpired && !hasOlder) notes.push({ id: LOWEST_ID, note: "older messages are no longer stored" });
    else if (error && this.isDraft) notes.push({ id: LOWEST_ID, note: error.message });
    else if (!this.isLoaded && !socket.connected) notes.push({ id: LOWEST_ID, note: "messages will load when the connection is back" });
    return [...[...messages, ...notes].sort((a, b) => Number(a.id > b.id) - Number(a.id < b.id)), ...pending];
  }

  get #lastId() {
    return [LOWEST_ID, this.history.messages.at(-1)?.id, this.notes.at(-1)?.id].filter(Boolean).sort().at(-1);
  }

  /// Adds a line about this tab, behind the last entry.
  addNote(note) {
    this.#push({ id: `${this.#lastId.slice(0, LOWEST_ID.length)}~${String(++Room.notes).padStart(6, "0")}`, note });
  }

  /// Adds that somebody `joined` or `left`. All that happens between two messages is one line.
  addPassage({ id, user }, what) {
    const last = this.notes.at(-1);
    const isSameLine = last?.passages && last.id > (this.entry?.last?.id ?? "") && last.id === this.#lastId;
    const passages = new Map(isSameLine ? this.notes.pop().passages : []).set(user, what);
    const parts = ["joined", "left"].map((each) => {
      const names = someNames([...passages.keys()].filter((user) => passages.get(user) === each));
      return names && `${names} ${each}`;
    });
    this.#push({ id, note: parts.filter(Boolean).join("; "), passages });
  }

  #push(note) {
    this.notes = [...this.notes.slice(1 - NOTES_MAX), note];
  }

  /// Drops what an earlier session has learned, because a restore from a backup may have undone it.
  forgetSession() {
    Object.assign(this, { notes: [], hasExpired: undefined, leftMessages: null });
  }

  /// Forgets the older half of a long room.
  trim() {
    if (this.history.messages.length > MESSAGES_MAX) store.trim(this.target, MESSAGES_MAX / 2);
  }

  /// Reads a conversation that the user has left, once for each visit. The store does not keep it, because it has no events.
  readIfLeft() {
    if (!this.isDraft || !this.history.error || this.leftMessages) return;
    this.leftMessages = [];
    read("history", this.address, ({ messages }) => {
      this.leftMessages = messages;
      list.draw();
    });
  }

  /// Asks once whether the room has dropped messages, when its oldest message is loaded.
  checkExpiry() {
    if (this.hasExpired !== undefined || !this.isLoaded || this.history.hasOlder) return;
    this.hasExpired = false;
    read("history", { ...this.address, after: LOWEST_ID, limit: 1 }, ({ trimmed }) => {
      this.hasExpired ||= trimmed === true;
      list.draw();
    });
  }
}
