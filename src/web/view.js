"use strict";

/// Text that somebody wrote, with its web addresses as links. It never becomes markup.
function linked(text) {
  return text.split(/(https?:\/\/[^\s<>"]+)/).flatMap((part, i) => {
    if (i % 2 === 0) return part;
    // Characters that end a sentence, or close a bracket around the address, are not part of it.
    const end = part.includes("(") ? /[.,;:!?']+$/ : /[.,;:!?')\]]+$/;
    const address = part.replace(end, "");
    if (!URL.canParse(address)) return part;
    // An address runs from left to right in every text. Otherwise its host would not be seen at its start.
    const link = Object.assign(element("a", "", address), { href: address, rel: "noopener noreferrer", dir: "ltr" });
    if (!address.startsWith(`${location.origin}${location.pathname}#`)) link.target = "_blank";
    return [link, part.slice(address.length)];
  });
}

const asText = (text) => (typeof text === "string" ? text : JSON.stringify(text));

/// A message in one short line.
const excerpt = ({ user, text }) => `${user ?? "server"}: ${asText(text ?? "…").slice(0, 100).replace(/\s+/g, " ")}`;

/// The messages of the open room. They are drawn once a frame, however many have come.
class MessageList {
  /// `contents()` returns the entries to show; `nearTop()` is called when the reader comes near the oldest one.
  constructor(contents, nearTop) {
    this.list = $("messages");
    this.contents = contents;
    this.items = new Map(); // id of an entry → its list item, and the parts of the entry that it shows
    this.isAtEnd = true;
    this.list.addEventListener("scroll", () => {
      this.isAtEnd = this.list.scrollHeight - this.list.scrollTop - this.list.clientHeight < 40;
      if (this.isAtEnd) $("newest").hidden = true;
      if (this.list.scrollTop < this.list.clientHeight) nearTop();
    });
    // The list shrinks when the window does, when a keyboard appears, and when a long text is written.
    new ResizeObserver(() => this.isAtEnd && this.scrollToEnd()).observe(this.list);
    $("newest").onclick = () => { this.scrollToEnd(); $("text").focus(); };
  }

  scrollToEnd() {
    this.isAtEnd = true;
    this.list.scrollTop = this.list.scrollHeight;
  }

  draw({ toEnd = false } = {}) {
    this.isAtEnd ||= toEnd;
    this.frame ??= requestAnimationFrame(() => {
      this.frame = null;
      this.#drawNow();
    });
  }

  #drawNow() {
    const { list } = this;
    // The first visible item stays where it is if the reader has scrolled up.
    const first = this.isAtEnd ? null : [...list.children].find((item) => item.offsetTop + item.offsetHeight > list.scrollTop);
    const [top, last] = [first?.offsetTop, list.lastElementChild];
    const hadFocus = list.contains(document.activeElement);
    const receipts = receiptLines();
    sync(list, this.contents().map((entry) => {
      const item = this.#item(entry);
      // A receipt changes in place, so a selection in its message stays.
      if (entry.at) setText(item.lastChild, receipts.get(entry) ?? "");
      return item;
    }));
    for (const [key, { item }] of this.items) if (!item.isConnected) this.items.delete(key);
    // The list takes over the focus of a deleted message.
    if (hadFocus && !list.contains(document.activeElement)) list.focus({ preventScroll: true });
    if (this.isAtEnd) this.scrollToEnd();
    else if (first?.isConnected) list.scrollTop += first.offsetTop - top;
    if (!this.isAtEnd && list.lastElementChild !== last) $("newest").hidden = false;
  }

  /// The item of an entry, which is made again if the entry has changed. A button in it keeps the focus.
  #item(entry) {
    const quote = typeof entry.replyTo === "string" ? quoteOf(original(entry.replyTo)) : undefined;
    const key = entry.id ?? entry.mid;
    const [shown, before] = [[entry.text, entry.note, JSON.stringify(entry.moim), quote], this.items.get(key)];
    if (before?.shown.every((part, nth) => part === shown[nth])) return before.item;
    const item = "text" in entry ? messageItem(entry, quote) : element("li", "note", entry.note);
    for (const control of item.querySelectorAll("button, a")) control.tabIndex = -1; // see message_focus.js
    const focused = [...(before?.item.querySelectorAll("button") ?? [])].indexOf(document.activeElement);
    if (focused >= 0) queueMicrotask(() => (item.querySelectorAll("button")[focused] ?? item.querySelector("button")).focus());
    this.items.set(key, { item, shown });
    return item;
  }
}

const quoteOf = (message) => (message === null ? "this message is gone" : message ? excerpt(message) : "…");

/// A message without `at` is on its way to the server.
function messageItem(message, quote) {
  const { user: from = user, text, at, moim } = message;
  const isMine = from === user;
  const who = element("div", "who");
  if (!isMine) who.append(element("bdi", "", from ?? "server"), " ");
  who.append(at ? element("time", "", clock(at)) : "sending", moim?.edited ? " · edited" : "");
  if (at) who.append(Object.assign(button("⋯", () => offerActions(message), "more"), { ariaLabel: "React, reply and more" }));
  const body = element("div", "text", ...linked(asText(text)));
  body.dir = "auto";
  // Korean lines break at spaces. Chinese and Japanese have none, so they keep the browser's rule.
  body.classList.toggle("korean", /\p{Script=Hangul}/u.test(body.textContent));
  const reactions = Object.entries(moim?.reactions ?? {}).map(([emoji, count]) => reactionButton(message, emoji, count));
  const parts = [who, quote && element("div", "quote", quote), body, reactions.length > 0 && element("div", "reactions", ...reactions)];
  return element("li", `${isMine ? "mine" : ""}${at ? "" : " waiting"}`, ...parts.filter(Boolean), element("div", "receipt"));
}

function reactionButton(message, emoji, count) {
  const made = button(`${emoji} ${count}`, () => react(message, emoji));
  made.ariaPressed = String(hasReacted(message, emoji));
  made.onpointerenter = made.onfocus = () => nameReactors(made, message, emoji);
  return made;
}

let unspoken = [];

/// Makes a screen reader say new messages: not the whole list, and not each one of many.
function speak(line) {
  unspoken.push(line);
  if (unspoken.length > 1) return;
  setTimeout(() => {
    const lines = unspoken.length > 3 ? [`${unspoken.length} new messages`] : unspoken;
    $("spoken").replaceChildren(...lines.map((line) => element("p", "", line)));
    unspoken = [];
  }, 200);
}
