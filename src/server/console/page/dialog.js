// Modal dialogs. A form keeps the version that it was opened with, and live updates never change
// its fields. If the key has changed, saving shows the conflict and changes nothing.

import { call } from "./api.js";
import { make, put } from "./dom.js";
import { showName } from "./text.js";
import { button, showError } from "./widgets.js";

// Receives the newest page of the selected key while a form is open.
let onpage = null;

export const noteVersion = page => onpage?.(page);

export function open(title, ...content) {
  const dialog = make("dialog", { "aria-label": title }, content);
  dialog.addEventListener("close", () => dialog.remove());
  document.body.append(dialog);
  dialog.showModal();
  return dialog;
}

export function openViewer(title, content) {
  const close = button("Close", () => dialog.close());
  const dialog = open(title, make("div.form", make("div.bar", make("h1", title), close), content));
}

// Opens a form that changes the key of `page`.
//
// - `change()` returns the change for the API or its promise, or throws an error about the input.
// - `current(page)` shows what the change would replace in a newer page. If it returns nothing,
//   the change cannot be applied to that version.
// - `target()` returns the key, if it is not that of `page`.
export function openForm({
  title,
  page,
  content,
  confirm = "Save",
  style = "primary",
  change,
  current,
  target,
}) {
  let { version, stamp } = page;
  const alert = make("p.alert", { role: "alert", hidden: "" });
  const conflict = make("div.conflict", { role: "alert", hidden: "" });
  const submit = make(`button.${style}`, confirm);
  const cancel = button("Cancel", () => dialog.close());

  async function showConflict() {
    if (target) throw new Error("a key with this name already exists");
    const newer = await page.read();
    if (newer.stamp === stamp) throw new Error("the target has changed; nothing was saved");
    const replaced = newer.type === page.type && current(newer);
    const cause =
      newer.type === "none"
        ? "The key has been deleted."
        : newer.version === version
          ? "The key may have been replaced by SWAPDB."
          : `The key has changed from version ${version} to ${newer.version}.`;
    const advice = make("p", "Close this form, and start again from the current value.");
    conflict.replaceChildren(
      make("div", make("p", make("strong", "Nothing was saved. "), cause), replaced || advice),
    );
    conflict.hidden = false;
    submit.hidden = !replaced;
    put(submit, `${confirm} anyway`);
    ({ version, stamp } = newer);
    cancel.focus();
  }

  async function save(event) {
    event.preventDefault();
    if (dialog.ariaBusy || submit.hidden) return;
    dialog.ariaBusy = "true";
    showError(alert, null);
    try {
      const key = target ? target() : page.key;
      const request = { database: page.database, key: btoa(key), stamp, change: await change() };
      if (!dialog.open) return;
      await call("edit", request);
      dialog.close();
      page.saved(key);
    } catch (error) {
      const isUnknown =
        error.status === 0 &&
        "the node is not responding; the change may or may not have been saved";
      if (error.status === 409) await showConflict().catch(error => showError(alert, error));
      else showError(alert, isUnknown || error);
    }
    dialog.ariaBusy = null;
  }

  const onkeydown = event =>
    event.key === "Enter" && (event.ctrlKey || event.metaKey) && save(event);
  const subject = !target && make("p.subject", showName(page.key));
  const buttons = make("div.buttons", cancel, submit);
  const form = make(
    "form.form",
    { onsubmit: save, onkeydown },
    make("div", make("h1", title), subject),
    content,
    conflict,
    alert,
    buttons,
  );
  const dialog = open(title, form);
  (form.querySelector("input, textarea") ?? cancel).focus();
  dialog.addEventListener("close", () => (onpage = null));
  onpage = newer => {
    if (
      target ||
      dialog.ariaBusy ||
      newer.key !== page.key ||
      (newer.version <= version && newer.version > 0)
    )
      return;
    showError(alert, "another client has changed this key; saving will show the conflict");
  };
}
