"use strict";

// Keyboard focus in the list of messages. The list is one tab stop, so that Tab does not pass through every message. The
// up and down arrows move between messages, and the left and right arrows between the buttons and links of one.

/**
 * The control to which a key moves the focus, if there is one.
 * @param {string} key
 * @param {HTMLElement} focused the list, or a control in it
 * @returns {HTMLElement | undefined}
 */
function controlAfterKey(key, focused) {
  const item = focused.closest("li");
  const step = key === "ArrowUp" || key === "ArrowLeft" ? -1 : 1;
  /** @type {HTMLElement[]} */
  const menus = [...$("messages").querySelectorAll(".more")];
  if (item && (key === "Home" || key === "End")) return menus.at(key === "Home" ? 0 : -1);
  if (key === "ArrowUp" || key === "ArrowDown") {
    if (item) return menus[menus.indexOf(item.querySelector(".more")) + step];
    const { bottom } = $("messages").getBoundingClientRect();
    return menus.findLast((menu) => menu.getBoundingClientRect().bottom <= bottom);
  }
  if (item && (key === "ArrowLeft" || key === "ArrowRight")) {
    const controls = /** @type {HTMLElement[]} */ ([...item.querySelectorAll("button, a")]);
    return controls[controls.indexOf(focused) + step];
  }
}

$("messages").addEventListener("keydown", (/** @type {KeyboardEvent} */ event) => {
  if (event.altKey || event.ctrlKey || event.metaKey || event.shiftKey) return;
  const control = controlAfterKey(event.key, /** @type {HTMLElement} */ (event.target));
  if (!control) return;
  event.preventDefault();
  control.focus();
});
