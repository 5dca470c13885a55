// The selected key: its attributes, its actions, and the pages of its value.

import { call, isTemporary } from "./api.js";
import { COLLECTIONS, KINDS, leaveCollection, showCollection, updateTtls } from "./collection.js";
import { showConsumers, updateConsumers } from "./consumers.js";
import { noteVersion } from "./dialog.js";
import { showDocument } from "./document.js";
import { $, make, put, render } from "./dom.js";
import { deleteKey, editTtl, renameKey } from "./edit.js";
import { bytes } from "./format.js";
import { href } from "./route.js";
import { showString } from "./string.js";
import { showName } from "./text.js";
import { DOCUMENT, FILTER } from "./types.js";
import { badge, button, duration, number, plural, showError, table } from "./widgets.js";

// The selected key, with the cursors of the pages up to the current one.
let selection = null;

// One page of a key at one version. Its `read()` returns the page as it is now.
async function read(database, key, cursor, known) {
  const page = await call("key", { database, key: btoa(key), cursor, known });
  if (!page) return null;
  const rows = page.rows?.map(row => row.map(cell => ({ ...cell, bytes: atob(cell.bytes) })));
  const expiresAt = page.ttl_ms === null ? null : performance.now() + page.ttl_ms;
  const readAt = cursor => read(database, key, cursor);
  const own = { database, key, cursor, rows, expiresAt, readAt, time: performance.now() };
  return { ...page, ...own, read: () => read(database, key, cursor), saved: () => load() };
}

export function openKey(database, key) {
  $("key-none").hidden = key !== null;
  $("key-some").hidden = key === null;
  if (selection?.database === database && selection.key === key) return;
  leaveCollection();
  selection = key === null ? null : { database, key, cursors: [""], requests: 0 };
  if (!selection) return;
  $("key-back").href = href({ database });
  $("key-name").replaceChildren(showName(key, Infinity));
  $("page-start").value = "";
  $("key").scrollTop = 0;
  showError($("key-error"), null);
  show();
  load();
}

export function updateKey(changes) {
  if (!selection) return;
  selection.isStale ||= changes === null || changes.some(({ key }) => key === selection.key);
  if (selection.isStale && !selection.isLoading) load();
  else if (selection.page) showFacts(selection.page);
  updateTtls();
  updateConsumers();
}

// Reads the page at the last of `cursors`. An invalid cursor leaves the current page in place.
async function load(cursors = selection?.cursors) {
  const own = selection;
  if (!own) return;
  const request = ++own.requests;
  const isCurrent = () => own === selection && request === own.requests;
  const known = cursors === own.cursors ? own.page?.stamp : null;
  Object.assign(own, { isStale: false, isLoading: true });
  try {
    const page = (await read(own.database, own.key, cursors.at(-1), known)) ?? own.page;
    if (!isCurrent()) return;
    // A cursor has no meaning for another type.
    if (cursors.at(-1) && page.type !== own.page?.type) return load([""]);
    if (cursors !== own.cursors) $("key").scrollTop = 0;
    Object.assign(own, { page, cursors, isLoading: false });
    showError($("key-error"), page.type === "none" && "this key does not exist");
    noteVersion(page);
    show();
  } catch (error) {
    if (!isCurrent()) return;
    if (known && cursors.at(-1) && !isTemporary(error)) return load([""]);
    Object.assign(own, { isStale: isTemporary(error), isLoading: false });
    showError($("key-error"), error);
  }
}

function show() {
  const { page, cursors } = selection;
  const exists = !!page && page.type !== "none";
  for (const id of ["key-actions", "key-facts", "value-card"]) $(id).hidden = !exists;
  showConsumers(page?.type === "stream" ? page : null);
  if (!COLLECTIONS[page?.type]) leaveCollection();
  if (!exists) return;
  const kind = KINDS[page.type];
  const latest = action => () => action(selection.page);
  render($("key-actions"), page.may, () => [
    page.may.expire && button("Set TTL", latest(editTtl)),
    page.may.rename && button("Rename", latest(renameKey)),
    page.may.delete && button("Delete", latest(deleteKey), "danger"),
    !Object.values(page.may).includes(true) && make("span.badge", "read-only"),
  ]);
  showFacts(page);
  put($("value-title"), kind.title);
  const views = { string: showString, [DOCUMENT]: showDocument, [FILTER]: showFilter };
  (views[page.type] ?? showCollection)(page, cursor => load([cursor]));

  $("pager").hidden = cursors.length === 1 && page.next === null;
  $("page-previous").ariaDisabled = cursors.length === 1;
  $("page-next").ariaDisabled = page.next === null;
  $("page-start").hidden = !kind.start;
  $("page-start").ariaLabel = $("page-start").placeholder = `Go to ${kind.start}`;
  const [start, length] = [
    page.part?.start ?? +page.cursor,
    page.type === "string" ? page.rows[0][0].length : page.rows.length,
  ];
  const isRanked = kind.start && !["array", "stream"].includes(page.type) && length > 0;
  const range = isRanked ? `${number(start)} to ${number(start + length - 1)}` : number(length);
  const total = page.part
    ? plural(page.part.count, "value")
    : plural(page.length, kind.unit, kind.units);
  put($("page-range"), `${range} of ${total}`);
}

/** @param {{rows: {bytes: string}[][]}} page The names and numbers of `BF.INFO`. */
function showFilter({ rows }) {
  const cells = rows.map(([name, it]) => [name.bytes, it.bytes ? number(+it.bytes) : "none"]);
  render($("value-tools"), null, () => null);
  render($("value"), cells, () => table(["Property.first", "Value"], cells));
}

function showFacts(page) {
  if (page.type === "none") return;
  const kind = KINDS[page.type];
  const facts = [
    ["Type", page.type],
    ["Length", plural(page.length, kind.unit, kind.units)],
    ["Size", page.size === null ? "unknown" : bytes(page.size)],
    ["TTL", page.expiresAt === null ? "none" : duration(page.expiresAt - performance.now())],
    ["Version", String(page.version ?? "unknown")],
  ];
  if (page.flags) facts.push(["Flags", page.flags]);
  if (page.in_group) facts.push(["Group", String(page.in_group)]);
  if (page.lease) facts.push([page.is_lock ? "Lock, held by lease" : "Lease", String(page.lease)]);
  const fact = ([name, text]) =>
    make("div", make("dt", name), make("dd", name === "Type" ? badge(text) : text));
  render($("key-facts"), facts, () => facts.map(fact));
}

$("page-previous").onclick = () =>
  selection.cursors.length > 1 && load(selection.cursors.slice(0, -1));
$("page-next").onclick = () =>
  selection.page.next !== null && load([...selection.cursors, selection.page.next]);
$("pager").onsubmit = event => {
  event.preventDefault();
  const start = $("page-start").value.trim().replaceAll(",", "");
  load([...selection.cursors, start + (selection.page.part?.path ?? "")]);
};
