"use strict";

// Updates the page in place, so that a refresh keeps the keyboard focus, the text selection and scroll positions.

/**
 * Identifies an element among its siblings. Those without a key are matched by tag and order.
 * @param {string} key
 * @param {HTMLElement} item
 */
function keyed(key, item) {
  item.dataset.key = key;
  return item;
}

/**
 * Makes the content of `parent` equal to `children`. If that removes the focused control, its nearest neighbour gets the focus.
 * @param {HTMLElement} parent
 * @param {Node[]} children
 */
function render(parent, children) {
  const focused = /** @type {HTMLElement} */ (document.activeElement);
  const group = parent.contains(focused) ? (focused.closest(".group, .card") ?? parent) : null;
  const controls = /** @type {HTMLElement[]} */ ([...(group?.querySelectorAll("a, button") ?? [])]);
  patchChildren(parent, children);
  if (!group || document.activeElement === focused) return;
  const at = controls.indexOf(focused);
  const nearest = [...controls.slice(at), ...controls.slice(0, at).reverse()].find((control) => control.isConnected);
  (nearest ?? $("find-title")).focus({ preventScroll: true });
}

/** @param {Iterable<Node>} nodes */
function byKey(nodes) {
  const counts = new Map();
  return new Map(
    [...nodes].map((node) => {
      const key = `${node.nodeName} ${node instanceof HTMLElement ? node.dataset.key : ""}`;
      counts.set(key, (counts.get(key) ?? 0) + 1);
      return [`${counts.get(key)} ${key}`, node];
    }),
  );
}

/**
 * @param {Node} parent
 * @param {Iterable<Node>} children
 */
function patchChildren(parent, children) {
  const existing = byKey(parent.childNodes);
  const wanted = byKey(children);
  for (const [key, node] of existing) if (!wanted.has(key)) parent.removeChild(node);
  let next = parent.firstChild;
  for (const [key, model] of wanted) {
    const node = existing.get(key) ?? model;
    if (node !== model) patch(node, model);
    if (node === next) next = next.nextSibling;
    else parent.insertBefore(node, next);
  }
}

/**
 * @param {Node} node
 * @param {Node} model
 */
function patch(node, model) {
  if (!(node instanceof HTMLElement && model instanceof HTMLElement)) return setText(node, model.textContent);
  for (const name of node.getAttributeNames()) if (!model.hasAttribute(name)) node.removeAttribute(name);
  for (const { name, value } of model.attributes) if (node.getAttribute(name) !== value) node.setAttribute(name, value);
  node.onclick = model.onclick;
  patchChildren(node, model.childNodes);
}

/** Labelled values. Undefined ones are omitted. @param {Record<string, Node | string | number | undefined>} values */
function properties(values) {
  const known = Object.entries(values).filter(([, value]) => value !== undefined);
  return element(
    "dl",
    "properties",
    ...known.map(([label, value]) => element("div", "", element("dt", "", label), element("dd", "", value))),
  );
}

/** @param {string} text */
const remark = (text) => element("p", "remark", text);

/**
 * @param {string} title
 * @param {Node[]} children
 */
const titledGroup = (title, ...children) =>
  keyed(title, element("div", "group", element("h3", "", title), ...children));
