// The consumer groups of the selected stream, and the consumers and pending entries of one group.
// Names stay in base64 until they are shown.

import { call } from "./api.js";
import { COLLECTIONS, elementsOf, view } from "./collection.js";
import { confirm } from "./confirm.js";
import { openViewer } from "./dialog.js";
import { $, make } from "./dom.js";
import { lineField } from "./editor.js";
import { Panel } from "./panel.js";
import { showName } from "./text.js";
import { button, duration, empty, number, sentence, table } from "./widgets.js";

/**
 * @typedef {{name: string, pending: number, idle_ms: number}} Consumer
 * @typedef {{name: string, pending: number, consumers: number, last_id: string,
 *   lag: number | null}} Group
 * @typedef {{id: string, consumer: string, idle_ms: number, deliveries: number}} Pending
 * @typedef {object} Stream
 * @property {number} database
 * @property {string} key
 * @property {{edit: boolean}} may
 * @property {(id: string) => Promise<Parameters<typeof elementsOf>[0]>} readAt
 */

/** @type {Stream} */
let stream;
let group = "";

const card = /** @type {HTMLElement} */ ($("consumers"));
const groups = new Panel("stream-groups", groupTable);
const consumers = new Panel("stream-consumers", consumerTable);
const pending = new Panel("stream-pending", pendingTable);
const [groupTitle, pendingTitle] = [make("h2", { tabindex: -1 }), make("h2", { tabindex: -1 })];
const details = make(
  "div",
  make("section", make("div.bar", groupTitle, button("Hide", hide, "quiet")), consumers.element),
  make("section", pendingTitle, pending.element),
);
card.append(groups.element, details);

const target = () => ({ database: stream.database, key: btoa(stream.key) });

const cutNote = () => make("p.note", "The list is too long to show in full.");

/** @param {Stream | null} page A page of the selected key, if that is a stream. */
export function showConsumers(page) {
  const isNew = card.hidden;
  card.hidden = !page;
  if (!page) return;
  stream = page;
  if (!isNew) return;
  details.hidden = true;
  groups.open(target());
}

// Idle times grow without any write, so each poll reads the lists.
export function updateConsumers() {
  if (card.hidden) return;
  for (const panel of details.hidden ? [groups] : [groups, consumers, pending]) panel.update();
}

function hide() {
  details.hidden = true;
  card.querySelector("button")?.focus();
}

/** @param {string} name */
function openGroup(name) {
  group = name;
  details.hidden = false;
  groupTitle.replaceChildren("Consumers of ", showName(atob(name)));
  consumers.open({ ...target(), name });
  openPending();
  groupTitle.focus();
}

/** @param {string} [consumer] */
function openPending(consumer) {
  pendingTitle.replaceChildren("Pending entries");
  if (consumer !== undefined) {
    const all = button("Show all", () => openPending(), "quiet");
    pendingTitle.append(" of ", showName(atob(consumer)), " ", all);
  }
  pending.open({ ...target(), name: group, consumer });
  pendingTitle.focus();
}

/** @param {{rows: Group[], more: boolean}} page */
function groupTable({ rows, more }) {
  if (!rows.length) return make("p.subject", "This stream has no consumer groups.");
  const cells = rows.map(row => [
    showName(atob(row.name)),
    number(row.consumers),
    row.lag === null ? "unknown" : number(row.lag),
    number(row.pending),
    showName(row.last_id),
    button("Details", () => openGroup(row.name), "quiet"),
  ]);
  const figures = ["Consumers.number", "Lag.number", "Pending.number", "Last delivered.number"];
  return [table(["Group", ...figures, "Actions.actions"], cells), more && cutNote()];
}

/** @param {{rows: Consumer[], more: boolean}} page */
function consumerTable({ rows, more }) {
  if (!rows.length) return empty("This group has no consumers.");
  const cells = rows.map(row => [
    showName(atob(row.name)),
    number(row.pending),
    duration(row.idle_ms),
    button("Show pending", () => openPending(row.name), "quiet"),
  ]);
  const columns = ["Consumer", "Pending.number", "Idle.number", "Actions.actions"];
  return [table(columns, cells), more && cutNote()];
}

/** @param {{rows: Pending[]}} page */
function pendingTable({ rows }) {
  if (!rows.length) return empty("No entries are pending.");
  const cells = rows.map(row => [
    showName(row.id),
    showName(atob(row.consumer)),
    duration(row.idle_ms),
    number(row.deliveries),
    [
      button("View", () => viewEntry(row), "quiet"),
      stream.may.edit && button("Claim", () => claim(row), "quiet"),
      stream.may.edit && button("Acknowledge", () => acknowledge(row), "quiet"),
    ],
  ]);
  return table(["ID", "Consumer", "Idle.number", "Deliveries.number", "Actions.actions"], cells);
}

/** @param {Pending} entry */
async function viewEntry({ id }) {
  try {
    const [first] = elementsOf(await stream.readAt(id));
    if (first?.name.bytes !== id) throw new Error("this entry has been deleted from the stream");
    view(COLLECTIONS.stream, first);
  } catch (error) {
    openViewer(`Entry ${id}`, empty(sentence(error)));
  }
}

/**
 * Returns a function that runs a command on the group that is open now.
 * @param {string} name
 * @returns {(...words: string[]) => Promise<void>}
 */
function groupCommand(name) {
  const { database, key } = target();
  const start = [btoa(name), key, group];
  return async (...words) => {
    const { reply } = await call("command", { database, words: [...start, ...words.map(btoa)] });
    if (reply.error) throw new Error(reply.error);
    if (reply.integer === "0" || reply.length === 0) {
      throw new Error("the entry has meanwhile been acknowledged, delivered again or deleted");
    }
  };
}

/** @param {Pending} entry */
function acknowledge({ id }) {
  const run = groupCommand("XACK");
  const effect = make("p", "The entry stays in the stream, but this group will not retry it.");
  confirm(`Acknowledge ${id}`, effect, "Acknowledge", () => run(id));
}

/** @param {Pending} entry */
function claim({ id, idle_ms }) {
  const [run, field] = [groupCommand("XCLAIM"), lineField("New consumer")];
  field.element.control.required = true;
  // The minimum idle time protects an entry that has just been delivered again.
  const action = () => run(field.read(), String(idle_ms), id, "JUSTID");
  confirm(`Claim ${id}`, field.element, "Claim", action);
}
