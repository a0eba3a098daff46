// An assistant's answer that grows while it is written: one message, which is edited until it is complete.
// It needs events.mjs beside it. The guide is src/docs/extend/recipes.md in moim's repository.
import { randomUUID } from "node:crypto";
import { setTimeout as sleep } from "node:timers/promises";
import { post } from "./events.mjs";

/** Pause between two edits. Each edit has the whole text, so half the pause doubles the cost. */
const EDIT_INTERVAL_MS = 500;

/**
 * Writes `chunks` into one message, and returns its id. The message's field `state` is "writing", and then "done" or "failed".
 * Throws if `chunks` throws, or if moim refuses an edit, for example because the message was deleted or is too long.
 * @param {{ room: string, user: string, ns?: string }} author
 * @param {AsyncIterable<string>} chunks such as the stream of a language model
 * @returns {Promise<string>}
 */
export async function streamAnswer({ room, user, ns = "/" }, chunks) {
  const query = `?name=${encodeURIComponent(room)}&ns=${encodeURIComponent(ns)}`;
  const { id } = await post(`/v1/rooms/-/messages${query}`, {
    user,
    text: "",
    fields: { state: "writing" },
    mid: randomUUID(),
  });
  let [written, stored, revision, isWriting] = ["", "", 0, true];

  /** The revision keeps a request that has timed out from undoing a later one. @type {(text: string, state: string) => Promise<void>} */
  async function edit(text, state) {
    await post(`/v1/rooms/-/messages/${id}${query}`, { text, fields: { state }, revision: ++revision });
    stored = text;
  }

  async function readChunks() {
    try {
      for await (const chunk of chunks) {
        if (!isWriting) break;
        written += chunk;
      }
    } finally {
      isWriting = false;
    }
  }

  async function editPeriodically() {
    while (isWriting) {
      if (written !== stored) await edit(written, "writing");
      await sleep(EDIT_INTERVAL_MS);
    }
  }

  try {
    await Promise.all([readChunks(), editPeriodically()]);
    await edit(written, "done");
    return id;
  } catch (error) {
    isWriting = false;
    // Both attempts fail for a deleted message. The second one succeeds if only the new text is too long.
    await edit(written, "failed")
      .catch(() => edit(stored, "failed"))
      .catch(() => {});
    throw error;
  }
}
