"use strict";

// The page's URLs, such as `#room=lobby&ns=/game` and `#users=prefix`. They are fragments, so they work under a proxy's path and with any name.

/** The list that each kind of detail page belongs to. */
const LIST_OF = { room: "rooms", user: "users", session: "sessions", node: null };

class Route {
  /** An unknown URL shows the list of rooms. @param {string} hash */
  constructor(hash) {
    this.params = new URLSearchParams(hash.slice(1));
    this.kind =
      Object.entries(LIST_OF)
        .flat()
        .find((kind) => (kind in LIST_OF ? this.params.get(kind) : kind && this.params.has(kind))) ?? "rooms";
    this.isList = !(this.kind in LIST_OF);
    /** For a list, this is the search text. */
    this.name = this.params.get(this.kind) ?? "";
    this.ns = this.params.get("ns") || "/";
  }

  /**
   * This URL with one parameter changed, or removed.
   * @param {string} key
   * @param {string | number | null} value
   */
  with(key, value) {
    const params = new URLSearchParams(this.params);
    if (value === null) params.delete(key);
    else params.set(key, String(value));
    return `#${params}`;
  }
}

/** @param {string} kind */
const urlOf = (kind, name = "", ns = "/") =>
  `#${new URLSearchParams({ [kind]: name, ...(ns !== "/" && { ns }) })}`.replace(/=(?=&|$)/, "");

/**
 * @param {keyof typeof LIST_OF} kind
 * @param {string} name
 */
const link = (kind, name, ns = "/", label = name) =>
  Object.assign(element("a", "", element("bdi", "", label)), { href: urlOf(kind, name, ns) });
