// The dialog that precedes a destructive action.

import { open } from "./dialog.js";
import { make } from "./dom.js";
import { button, showError } from "./widgets.js";

/**
 * Returns the message for a failed write.
 * @param {unknown} error
 */
export function writeFailure(error) {
  const { status, message } = /** @type {import("./panel.js").Failure} */ (error);
  return status === 0 ? `${message}; the request may or may not have been executed` : message;
}

/**
 * Asks for a confirmation. The confirming button never starts with the focus, so a repeated Enter
 * is harmless.
 * @param {string} title
 * @param {unknown} content
 * @param {string} label The text of the confirming button.
 * @param {() => Promise<unknown>} [action] If it fails, the dialog stays open and shows the error.
 * @returns {Promise<boolean>} Whether the user has confirmed.
 */
export function confirm(title, content, label, action) {
  const alert = make("p.alert", { role: "alert", hidden: "" });
  const cancel = button("Cancel", () => dialog.ariaBusy || dialog.close());
  /** @param {Event} event */
  async function onsubmit(event) {
    event.preventDefault();
    if (dialog.ariaBusy) return;
    dialog.ariaBusy = "true";
    try {
      await action?.();
      dialog.close(label);
    } catch (error) {
      showError(alert, writeFailure(error));
    }
    dialog.ariaBusy = null;
  }
  const buttons = make("div.buttons", cancel, make("button.danger", label));
  const form = make("form.form", { onsubmit }, make("h1", title), content, alert, buttons);
  const dialog = open(title, form);
  // A request that has been sent cannot be cancelled, and its error must be shown.
  dialog.oncancel = () => !dialog.ariaBusy;
  (form.querySelector("input") ?? cancel).focus();
  return new Promise(resolve => (dialog.onclose = () => resolve(dialog.returnValue === label)));
}
