"use strict";

/** @returns {any} an element of the page, whose kind the caller knows */
const $ = (id) => document.getElementById(id);

/// Path under which a balancer serves this page, with a slash at its end.
const base = new URL(".", location.href).pathname;

function element(tag, className, ...children) {
  const made = document.createElement(tag);
  if (className) made.className = className;
  made.append(...children);
  return made;
}

function button(label, onclick, className = "") {
  return Object.assign(element("button", className, label), { type: "button", onclick });
}

/// Sets an element's text if it is another one: a change is read out, and ends a selection.
function setText(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

/// Makes `items` the children of `list`. Children that stay are not touched, so they keep focus and text selection.
function sync(list, items) {
  const [wanted, focused] = [new Set(items), /** @type {HTMLElement} */ (document.activeElement)];
  for (const child of [...list.children]) if (!wanted.has(child)) child.remove();
  let next = list.firstElementChild;
  for (const item of items) {
    if (item === next) next = next.nextElementSibling;
    else list.insertBefore(item, next);
  }
  // An item that was moved has lost the focus.
  if (focused !== document.activeElement) focused?.focus({ preventScroll: true });
}

/// A function that runs `act` after `ms`. Further calls in that time cause no further run.
function debounced(ms, act) {
  let timer = null;
  return () => {
    timer ??= setTimeout(() => { timer = null; act(); }, ms);
  };
}

const someNames = (names) => (names.length > 4 ? `${names.slice(0, 3).join(", ")} and ${names.length - 3} others` : names.join(", "));
const count = (number, word) => `${number} ${word}${number === 1 ? "" : "s"}`;

function duration(ms) {
  if (ms < 1000) return `${Math.round(ms)} ms`;
  if (ms < 60_000) return `${Number((ms / 1000).toFixed(1))} s`;
  const minutes = Math.floor(ms / 60_000);
  return minutes < 60 ? `${minutes} min ${Math.floor(ms / 1000) % 60} s` : `${Math.floor(minutes / 60)} h ${minutes % 60} min`;
}

const TIME = new Intl.DateTimeFormat([], { hour: "2-digit", minute: "2-digit" });
const DAY_AND_TIME = new Intl.DateTimeFormat([], { day: "numeric", month: "short", hour: "2-digit", minute: "2-digit" });
const clock = (at) => (Date.now() - at < 12 * 3_600_000 ? TIME : DAY_AND_TIME).format(at);
