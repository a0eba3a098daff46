// What a backend that follows the webhook or the event feed knows about the chat.
import { eventually } from "../../harness/wait.mjs";
import { isRefused } from "./backend.mjs";
import { difference, linesOf } from "./difference.mjs";

/// Waits until `reader.events` has the newest acknowledged message, or a later one.
export function caughtUp(name, reader, chat) {
  const { id } = chat.messages.findLast(({ isDeleted }) => !isDeleted);
  return eventually(
    `${name} reaches ${id}`,
    () => reader.events.findLast(({ type }) => type === "message")?.data.id >= id,
  );
}

/// Applies the events in their order, and compares the result with the acknowledged messages.
export function checkArchive(name, events, chat) {
  const problems = [];
  const users = new Set(chat.users);
  const archive = new Map();
  let newest = "";
  for (const { type, data } of events) {
    const report = (problem) => problems.push(`${name} has ${problem}: ${type} ${JSON.stringify(data)}`);
    if (type === "gap") report("a gap");
    if (data.user && !users.has(data.user)) report("a user that is none of the chat");
    if (isRefused(data.text)) report("a refused text");
    if (type === "message" && data.id <= newest) report(`a message twice or after ${newest}`);
    if (type === "message") newest = data.id;
    if (type === "message" || type === "edited") archive.set(data.id, data);
    if (type === "deleted") archive.delete(data.id);
  }
  const kept = chat.messages.filter(({ isDeleted }) => !isDeleted);
  return [...difference(name, linesOf([...archive.values()]), linesOf(kept)), ...problems];
}
