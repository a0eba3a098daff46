// Compares the client store of a device with the model. The store has every room of the tenant open, and pages back in small steps.
import { createStore } from "../../../../src/chat/moim-store.mjs";
import { PATIENCE, within } from "../../harness/wait.mjs";
import { aString, anything, inAnyOrder } from "./match.mjs";
import { receives } from "./table.mjs";
import * as views from "./views.mjs";

const PAGE_SIZE = 2;
/// Number of steps after which a store loads one more page of each room.
const STEPS_PER_PAGE = 25;

export class CheckedStore {
  opened = new Set();

  constructor(socket) {
    this.store = createStore(socket, { pageSize: PAGE_SIZE });
  }

  async check({ session, tenant, name }, verdict) {
    const { store, opened } = this;
    for (const room of tenant.rooms.keys()) {
      if (!opened.has(room)) store.open(room);
      opened.add(room);
      if (verdict.step % STEPS_PER_PAGE === 0) store.loadOlder(room);
    }
    await within(PATIENCE, `the store of ${name}`, store.settled());

    const [{ rooms }, listed] = [store.getSnapshot(), views.listedRooms(session)];
    if (
      !verdict.compare(
        "store: list of rooms",
        name,
        rooms.map(({ room }) => room),
        inAnyOrder(listed.map((room) => room.name)),
      )
    )
      return;
    for (const room of tenant.allRooms()) {
      const compare = (what, ...values) => verdict.compare(`store: ${what}`, `${name} in ${room.name}`, ...values);
      const [entry, history] = [rooms.find((each) => each.room === room.name), store.getHistory(room.name)];
      if (entry && receives(session, room)) checkRoom(session, room, entry, history, compare);
      else compare("a room that cannot be read", [history.messages, history.error?.code], [[], aString]);
      if (history.hasOlder) verdict.count("store: part of a history");
    }
  }
}

/// `moim:expired` may come some steps late. Until then, the store can show and count a trimmed message.
function checkRoom(session, room, entry, { messages, hasOlder, receipts }, compare) {
  const late = room.messages.filter(
    ({ id, trimmed, deleted }) => trimmed && !deleted && id > (session.expired.get(room.name) ?? ""),
  );
  const details = views.details(session, room);
  const unread = (count) => details.unread <= count && count <= details.unread + late.length;
  const only = room.members.has(session.user) ? undefined : "session";
  // No event reports the end of a profile, or a change while it is hidden.
  compare("entry", entry, {
    ...details,
    unread: late.length > 0 ? unread : details.unread,
    joined: aString,
    only,
    info: anything,
    seen: anything,
  });

  const shown = messages.filter(({ id }) => !late.some((each) => each.id === id));
  compare("messages", shown, views.page(session, room, hasOlder ? Math.max(shown.length, 1) : Infinity).messages);
  compare("receipts", receipts, inAnyOrder(session.tenant.isLarge(room) ? [] : views.receipts(session, room)));
}
