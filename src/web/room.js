"use strict";

/// An id below that of any message. Ids are counters of equal length, so they sort as text.
const LOWEST_ID = "00000000000";
/// Entries that a tab keeps of a room. Older ones are read again when somebody scrolls up to them.
const ENTRIES_MAX = 2000;
/// Number of known messages that are read once more after a lost connection, to check that they are still there.
const OVERLAP = 20;

/// The part of a room that this tab knows: its entries from the first one on, in order, each once.
///
/// An entry is a message, or a note such as "Ada joined". `read(event, payload, apply)`, which some methods take, asks the server until
/// there is an answer or no connection.
class Room {
  static notes = 0;

  constructor(name, draft = "") {
    this.name = name;
    this.draft = draft;
    this.item = null; // its place in the list of rooms
    this.members = [];
    /// The other user of a direct conversation; `null` if that user was deleted.
    this.with = undefined;
    /// True for a conversation whose room is not known. Its name is one that no room can have.
    this.isDraft = false;
    this.last = null; // the newest message
    this.read = null; // id of the last message that was read
    this.unread = 0;
    this.receipts = new Map(); // other member → id of the last message that it has read
    /// Originals of replies that are not among the entries: id → message, or `null` if it is gone.
    this.quoted = new Map();
    this.entries = [];
    this.ids = new Map(); // id → entry
    /// True once the newest messages were read.
    this.isLoaded = false;
    /// True if the server has older messages than those here.
    this.hasOlder = false;
    /// Messages that were known when the connection was lost, until all later ones are known: `{ ids, isRecovered }`.
    this.behind = null;
    /// Ids of messages that the server should have sent by itself and has not, or that it no longer has.
    this.missed = new Set();
  }

  /// The part of a request that names this room.
  get address() {
    return this.with ? { to: this.with } : { room: this.name };
  }

  get title() {
    return this.with === undefined ? this.name : `@${this.with ?? "deleted user"}`;
  }

  /// Adds a message; false when it was there. `isLive` says that it came as an event and not in an answer.
  addMessage(message, isLive) {
    const { id, user, text, at, mid, replyTo, moim } = message;
    const there = this.ids.get(id);
    if (isLive) this.missed.delete(id);
    else this.changeMessage(message);
    if (there) there.isLive ||= isLive;
    else this.#insert({ id, user, text, at, mid, replyTo, moim, isLive });
    return !there;
  }

  /// Takes the newer form of a message, if this tab has it.
  changeMessage(message) {
    const { id, text, replyTo, moim } = message;
    for (const known of [this.ids.get(id), this.quoted.get(id)]) {
      if (known) Object.assign(known, { text, replyTo, moim: moim && { ...moim, mine: moim.mine ?? known.moim?.mine } });
    }
  }

  deleteMessage(id) {
    this.remove(id);
    this.quoted.set(id, null);
  }

  /// Adds a line about this tab, behind the last entry.
  addNote(note, id = this.#idAfter(this.entries.at(-1)?.id)) {
    if (!this.ids.has(id)) this.#insert({ id, note });
    return id;
  }

  /// Adds that somebody `joined` or `left`. All that happens between two messages is one line.
  addPassage({ id, user }, what) {
    if (this.ids.has(id)) return;
    const last = this.entries.at(-1);
    const passages = new Map(last?.passages).set(user, what);
    if (last?.passages) this.remove(last.id);
    const parts = ["joined", "left"].map((each) => {
      const names = someNames([...passages.keys()].filter((user) => passages.get(user) === each));
      return names && `${names} ${each}`;
    });
    this.#insert({ id, note: parts.filter(Boolean).join("; "), passages });
  }

  remove(id) {
    if (this.ids.delete(id)) this.entries = this.entries.filter((entry) => entry.id !== id);
  }

  /// Forgets the older half of a long room.
  trim() {
    if (this.entries.length > ENTRIES_MAX) this.#forgetBefore(this.entries[ENTRIES_MAX / 2].id);
  }

  /// Reads the newest messages, once.
  /** @param {Ask} read */
  async load(read) {
    const { more } = await read("history", { ...this.address, limit: 100 }, (page) => {
      if (this.isLoaded) return;
      // Entries before the page's first message are dropped, because messages between them and that one may be missing.
      if (page.more) this.#forgetBefore(page.messages[0].id);
      this.isLoaded = true;
      this.#addOlder(page);
    });
    if (more === false) await this.#noteTrimmed(read);
  }

  /// Reads the messages before the first one. False when there are none, or when they are being read.
  /** @param {Ask} read */
  async loadOlder(read) {
    if (!this.hasOlder) return false;
    this.hasOlder = false;
    const before = this.entries.find(({ at }) => at)?.id;
    const { ok, more } = await read("history", { ...this.address, before, limit: 100 }, (page) => this.#addOlder(page));
    if (!ok) this.hasOlder = true;
    else if (!more) await this.#noteTrimmed(read);
    return true;
  }

  #addOlder(page) {
    this.#take(page);
    this.hasOlder = page.more;
  }

  /** @param {Ask} read */
  async #noteTrimmed(read) {
    const { trimmed } = await read("history", { ...this.address, after: LOWEST_ID, limit: 1 });
    if (trimmed) this.addNote("older messages are not kept any more", `${LOWEST_ID}~`);
  }

  /// Notes the last known message. Must be called when there is a connection again, before anything comes over it.
  mark(isRecovered) {
    if (!this.isLoaded) return;
    const messages = this.entries.filter(({ at }) => at);
    this.behind ??= { ids: messages.slice(-OVERLAP).map(({ id }) => id), isRecovered };
    this.behind.isRecovered &&= isRecovered;
    this.since = this.behind.ids.at(-1) ?? LOWEST_ID;
  }

  /// Reads the edits, reactions and deletions since `mark`, which a recovery would have brought.
  /** @param {Ask} read */
  async readChanges(read) {
    for (let since = this.since; since; ) {
      const page = await read("history", { ...this.address, since, limit: 1000 }, ({ messages, deleted }) => {
        for (const message of messages) this.changeMessage(message);
        for (const id of deleted) this.deleteMessage(id);
      });
      since = page.more && page.next;
    }
  }

  /// Reads the messages since `mark`, and finds those that should have come by themselves: see `missed`.
  ///
  /// True when some of them are not kept any more. The room stays behind when the connection is lost meanwhile.
  /** @param {Ask} read */
  async catchUp(read) {
    const { ids, isRecovered } = this.behind;
    const last = ids.at(-1) ?? LOWEST_ID;
    if (!isRecovered) this.reading ??= this.addNote("reading what was written meanwhile …", this.#idAfter(last));
    const found = new Set();
    let [isTrimmed, isCut] = [false, false];
    for (let after = ids[0] ?? LOWEST_ID; after; ) {
      const answer = await read("history", { ...this.address, after, limit: 1000 }, (page) => this.#take(page));
      if (!answer.ok) return false;
      for (const { id } of answer.messages) found.add(id);
      isTrimmed ||= answer.trimmed === true;
      // `trimmed` is about everything after `after`. If the last known message is still there, none after it is missing.
      isCut ||= answer.trimmed === true && !(after === ids[0] && found.has(last));
      after = answer.more && answer.messages.at(-1).id;
    }
    if (!isRecovered && hasDetails) await this.readChanges(read);
    this.#compare(ids, found, isTrimmed);
    this.remove(this.reading);
    if (isCut) this.addNote("messages are missing here: the server does not keep them any more", this.#idAfter(last));
    this.reading = this.behind = null;
    return isCut;
  }

  #compare(known, found, isTrimmed) {
    const last = known.at(-1) ?? LOWEST_ID;
    const [oldest] = isTrimmed ? found : [LOWEST_ID];
    // The first message was not read again. Messages older than all kept ones have expired, so they are not missing.
    const gone = known.slice(1).filter((id) => this.ids.has(id) && !found.has(id) && id > oldest);
    // Missing messages were deleted. They are removed here, because only a recovered session gets an event for each.
    if (!this.behind.isRecovered) return gone.forEach((id) => this.remove(id));
    const unsent = [...found].filter((id) => id > last && this.ids.get(id)?.isLive === false);
    for (const id of [...gone, ...unsent]) this.missed.add(id);
  }

  #take({ messages }) {
    for (const message of messages) this.addMessage(message, false);
  }

  #insert(entry) {
    this.ids.set(entry.id, entry);
    let at = this.entries.length;
    while (at > 0 && this.entries[at - 1].id > entry.id) at--;
    this.entries.splice(at, 0, entry);
  }

  /// An id for a note behind the entry with this id.
  #idAfter(id = LOWEST_ID) {
    return `${id}~${String(++Room.notes).padStart(6, "0")}`;
  }

  #forgetBefore(first) {
    for (const { id } of this.entries) if (id < first) this.ids.delete(id);
    this.entries = this.entries.filter(({ id }) => id >= first);
    this.hasOlder = true;
  }
}
