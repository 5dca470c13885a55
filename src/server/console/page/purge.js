// Deletion by pattern. A preview collects the matching keys with their stamps, and only those
// versions are deleted: a key that is created or written afterwards stays.

import { call, isTemporary } from "./api.js";
import { unescape } from "./bytes.js";
import { writeFailure } from "./confirm.js";
import { open } from "./dialog.js";
import { make, put, render } from "./dom.js";
import { TYPING } from "./editor.js";
import { showName } from "./text.js";
import {
  badge,
  button,
  missingNote,
  number,
  plural,
  sentence,
  showError,
  table,
} from "./widgets.js";

// A preview stops at either limit, which bounds the page's memory.
const KEYS_MAX = 1000000;
const BYTES_MAX = 128 << 20;

const SHOWN_MAX = 100;

/** @typedef {{name: string, type: string, stamp: number}} Key */

/**
 * @param {number} database
 * @param {Key[]} keys
 * @returns {Promise<Record<"deleted" | "changed" | "failed" | "unknown", number>
 *   & {error: string | null}>}
 */
const deleteKeys = (database, keys) =>
  call("delete", { database, keys }).catch(error => {
    const [failed, unknown] = isTemporary(error) ? [0, keys.length] : [keys.length, 0];
    return { deleted: 0, changed: 0, failed, unknown, error: writeFailure(error) };
  });

class Purge {
  /**
   * The keys of each response, as JSON, which takes less memory than objects.
   * @type {string[]}
   */
  #batches = [];
  /** @type {Key[]} */
  shown = [];
  /** @type {"new" | "scanning" | "previewed" | "deleting" | "done"} */
  phase = "new";
  isStopped = false;
  found = 0;
  status = "Preview the matching keys first. Nothing is deleted until you confirm.";
  warning = "";

  /**
   * @param {number} database
   * @param {() => void} onchange
   */
  constructor(database, onchange) {
    this.database = database;
    this.onchange = onchange;
  }

  /**
   * @param {string} text A glob pattern with escapes.
   * @param {string | null} type
   */
  async preview(text, type) {
    let [scanned, bytes, isComplete] = [0, 0, false];
    const progress = () =>
      `${plural(this.found, "match", "matches")} in ${plural(scanned, "scanned key")}`;
    this.phase = "scanning";
    try {
      const pattern = btoa(unescape(text, { isPattern: true }));
      const request = { database: this.database, pattern, type, after: null };
      while (!isComplete && !this.isStopped && this.found < KEYS_MAX && bytes < BYTES_MAX) {
        this.#report(`Scanning: ${progress()}`);
        const slice = await call("preview", request);
        const batch = JSON.stringify(slice.keys);
        if (slice.keys.length) this.#batches.push(batch);
        this.shown.push(...slice.keys.slice(0, SHOWN_MAX - this.shown.length));
        this.found += slice.keys.length;
        this.warning ||= missingNote(slice);
        [scanned, bytes] = [scanned + slice.scanned, bytes + batch.length];
        [request.after, isComplete] = [slice.after, slice.after === null];
      }
    } catch (error) {
      this.warning = /** @type {Error} */ (error).message;
    }
    this.phase = "previewed";
    this.#report(
      `${progress()}.`,
      (!isComplete || !!this.warning) && "The scan is incomplete, so more keys may match.",
      this.found > SHOWN_MAX && `The first ${SHOWN_MAX} are shown.`,
    );
  }

  async delete() {
    let [deleted, changed, failed, unknown] = [0, 0, 0, 0];
    const progress = () => `Deleted ${number(deleted)} of ${plural(this.found, "key")}.`;
    let cause = "";
    [this.phase, this.isStopped, this.shown] = ["deleting", false, []];
    for (const batch of this.#batches.splice(0)) {
      if (this.isStopped) break;
      this.#report(progress());
      const result = await deleteKeys(this.database, JSON.parse(batch));
      deleted += result.deleted;
      changed += result.changed;
      failed += result.failed;
      unknown += result.unknown;
      if (result.error && (result.unknown || !cause)) cause = result.error;
      this.isStopped ||= result.deleted + result.changed === 0;
    }
    this.warning = [cause, this.warning].filter(Boolean).map(sentence).join(" ");
    this.phase = "done";
    this.#report(
      progress(),
      changed > 0 && `Skipped ${number(changed)} that changed after the preview.`,
      failed > 0 && `Failed to delete ${number(failed)}.`,
      unknown > 0 && `${plural(unknown, "key")} may or may not have been deleted.`,
      "Preview again to see what remains.",
    );
  }

  /** @param {(string | false)[]} sentences */
  #report(...sentences) {
    this.status = sentences.filter(Boolean).join(" ");
    this.onchange();
  }
}

/**
 * Opens the dialog. Closing it stops a scan or a deletion.
 * @param {number} database
 * @param {string} text The initial pattern.
 * @param {HTMLSelectElement} filter The filter by type, which the dialog copies.
 * @param {() => void} ondeleted
 */
export function openPurge(database, text, filter, ondeleted) {
  let purge = new Purge(database, show);
  const isRunning = () => purge.phase === "scanning" || purge.phase === "deleting";
  const pattern = make("input.code", { ...TYPING, value: text, required: "" });
  const options = Array.from(filter.options, option => option.cloneNode(true));
  const type = Object.assign(make("select", options), { value: filter.value });
  const [start, status] = [make("button"), make("p", { role: "status" })];
  const [keys, alert] = [make("div.matches", { tabindex: 0 }), make("p.alert", { role: "alert" })];
  const caution = make("p", "The keys are deleted on all nodes. This cannot be undone.");
  const remove = button("", onconfirm, "danger");

  function show() {
    put(status, purge.status);
    put(start, isRunning() ? "Stop" : "Preview");
    put(remove, `Delete ${plural(purge.found, "key")}`);
    showError(alert, purge.warning);
    status.ariaBusy = isRunning() ? "true" : null;
    pattern.disabled = type.disabled = purge.phase === "deleting";
    remove.hidden = caution.hidden = purge.phase !== "previewed" || !purge.found;
    keys.hidden = !purge.shown.length;
    const rows = () => purge.shown.map(key => [showName(atob(key.name)), badge(key.type)]);
    render(keys, purge.shown, () => table(["Key", "Type.position"], rows()));
  }

  function reset() {
    purge.isStopped = true;
    purge = new Purge(database, show);
    show();
  }

  function onconfirm() {
    start.focus();
    purge.delete().then(ondeleted);
  }

  /** @param {Event} event */
  function onsubmit(event) {
    event.preventDefault();
    purge.isStopped = true;
    if (isRunning()) return;
    reset();
    purge.preview(pattern.value, type.value || null);
  }

  /**
   * Closes the dialog, or stops a running deletion and stays open to show its result.
   * @param {Event} event
   */
  function oncancel(event) {
    event.preventDefault();
    if (purge.phase === "deleting") purge.isStopped = true;
    else dialog.close();
  }

  const title = `Delete by pattern in db ${database}`;
  const fields = [make("label", "Pattern, such as cache:*", pattern), make("label", "Type", type)];
  const close = button("Close", oncancel);
  const content = [make("h1", title), make("div.fields", fields, start), status, keys, alert];
  // The deleting button appears when the scan ends, so it must not take the place of "Close".
  const footer = [caution, make("div.buttons", remove, close)];
  show();
  const dialog = open(title, make("form.form", { onsubmit, oninput: reset }, content, footer));
  dialog.oncancel = oncancel;
  dialog.onclose = reset;
  pattern.select();
}
