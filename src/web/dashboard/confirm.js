"use strict";

// Changes: a button opens a dialog that describes the change, which is made only when the operator confirms it.

/// A button that asks before it acts. `run` gets the text that was entered, where `input` asks for one, and returns a sentence
/// on what was done.
function action(label, { title, text, input = false, run }) {
  const button = element("button", "", label);
  button.type = "button";
  button.onclick = () => confirmed({ label, title, text, input, run });
  return button;
}

function confirmed({ label, title, text, input, run }) {
  setText($("confirm-title"), title);
  setText($("confirm-text"), text);
  setText($("confirm-problem"), "");
  setText($("confirm-do"), label.replace("…", ""));
  $("confirm-do").disabled = false;
  $("confirm-input").hidden = !input;
  $("confirm-input").required = input;
  $("confirm-input").value = "";
  $("confirm").onsubmit = async (event) => {
    event.preventDefault();
    $("confirm-do").disabled = true;
    try {
      setText($("said"), await run($("confirm-input").value));
      $("confirm").close();
      browser.refresh();
    } catch (error) {
      setText($("confirm-problem"), error.message);
    }
    $("confirm-do").disabled = false;
  };
  const opener = document.activeElement;
  // A refresh may remove the button while the dialog is open.
  $("confirm").onclose = () => {
    if (!opener.isConnected && !document.activeElement.closest("main")) $("find-title").focus({ preventScroll: true });
  };
  $("confirm").showModal();
}

$("confirm-cancel").onclick = () => $("confirm").close();
