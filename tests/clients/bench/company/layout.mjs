// The company's users and rooms, and their import into an empty cluster.
import { appendFileSync, rmSync } from "node:fs";
import { join } from "node:path";
import { adminOf, moim } from "../../harness/cli.mjs";

/** The highest count that a room list reports. */
const UNREAD_MESSAGES = 100;
const IMPORT_TIMEOUT_MS = 900_000;

export const MESSAGE_CHARACTERS = 100;

export const userName = (user) => `user-${user}`;
export const roomName = (room) => `room-${room}`;

/**
 * There are twice as many rooms as a user has. Two consecutive users divide them between each other, so every room has exactly half of
 * the users. With 2,000 users, that is the largest room that still has presence.
 */
export class Layout {
  constructor({ users, roomsPerUser }) {
    Object.assign(this, { users, roomsPerUser, rooms: 2 * roomsPerUser });
  }

  /** The user is in this room and those that follow it. */
  firstRoom(user) {
    return (Math.floor(user / 2) + (user % 2) * this.roomsPerUser) % this.rooms;
  }

  isMember(user, room) {
    return (room - this.firstRoom(user) + this.rooms) % this.rooms < this.roomsPerUser;
  }
}

const indexes = (length) => [...Array(length).keys()];
const toId = (position) => position.toString(36).padStart(11, "0");

/** Imports the rooms as an export file. All joins precede all messages, so that these are unread. */
export async function importCompany(node, layout) {
  const file = join(node.cluster.folder, "company.jsonl");
  const append = (records) => appendFileSync(file, records.map((record) => `${JSON.stringify(record)}\n`).join(""));
  const at = Date.now();
  const text = "unread".padEnd(MESSAGE_CHARACTERS, ".");
  const users = indexes(layout.users).sort();
  let lastJoin = 0;
  let lastMessage = layout.users * layout.roomsPerUser;
  let count = 0;

  const position = toId(lastMessage + layout.rooms * UNREAD_MESSAGES);
  append([{ type: "moim-export", version: 1, cluster: "00000001", position, at }]);
  // An export is ordered by name, which is how `sort` orders numbers.
  for (const nth of indexes(layout.rooms).sort()) {
    const room = { ns: "/", room: roomName(nth) };
    const message = () => ({ type: "message", ...room, id: toId(++lastMessage), at, user: "author", text });
    const member = (user) => ({ type: "member", ...room, user: userName(user), joined: toId(++lastJoin) });
    const records = [
      { type: "room", ...room },
      ...indexes(UNREAD_MESSAGES).map(message),
      ...users.filter((user) => layout.isMember(user, nth)).map(member),
    ];
    append(records);
    count += records.length;
  }
  append([{ type: "end", records: count }]);
  await moim(["import", file, ...adminOf(node)], { timeout: IMPORT_TIMEOUT_MS });
  rmSync(file);
}
