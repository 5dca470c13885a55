// One page of a hash, a set, a sorted set, a list, an array or a stream, as a table.

import { encode } from "./bytes.js";
import { openViewer } from "./dialog.js";
import { $, make, put, render } from "./dom.js";
import { addElement, editElement, removeElement } from "./edit.js";
import { filterInput } from "./editor.js";
import { Matches } from "./matches.js";
import { showName, showPreview, showValue } from "./text.js";
import { DOCUMENT, FILTER, typeName } from "./types.js";
import { button, duration, empty, number, plural, sentence, table } from "./widgets.js";

// Each type's words, and the suffix of its actions in the API. `name` and `value` are the titles of
// the two parts that an element can have, and `start` is the position that a page can start at.
export const COLLECTIONS = {
  hash: { title: "Fields", unit: "field", action: "field", name: "Field", value: "Value" },
  set: { title: "Members", unit: "member", action: "member", name: "Member" },
  zset: {
    title: "Members",
    unit: "member",
    action: "score",
    name: "Member",
    value: "Score",
    start: "rank",
  },
  list: { title: "Items", unit: "item", action: "item", value: "Value", start: "index" },
  array: {
    title: "Values",
    unit: "value",
    action: "slot",
    name: "Index",
    value: "Value",
    start: "index",
  },
  stream: {
    title: "Entries",
    unit: "entry",
    units: "entries",
    action: "entry",
    name: "Field",
    value: "Value",
    start: "ID",
  },
};

// The words of all types.
export const KINDS = {
  string: { title: "Value", unit: "byte", value: "Value", start: "offset" },
  ...COLLECTIONS,
  [DOCUMENT]: { title: "Document", unit: "byte", start: "position" },
  [FILTER]: { title: "Bloom filter", unit: "item" },
};

export const typeOptions = () =>
  Object.keys(KINDS).map(value => make("option", { value }, typeName(value)));

const COLUMNS = {
  hash: ["Field.first", "Value"],
  set: ["Member"],
  zset: ["Rank.position", "Member", "Score.number"],
  list: ["Index.position", "Value"],
  array: ["Index.first", "Value"],
  stream: ["ID.first", "Fields"],
};

// The ids in this range are taken for times, from the year 2001 on.
const [TIME_MS_MIN, TIME_MS_MAX] = [1e12, 1e13];

// The page that is shown, and the search that replaces it while there is a filter.
let shown, matches;

const filter = filterInput("Filter", () => shown && showCollection(shown));

// Returns the elements of a page. Their `name` and `value` each have `bytes` and the whole
// `length`.
export function elementsOf({ type, rows, cursor }) {
  return rows.map((row, at) => {
    if (type === "list") return { index: +cursor + at, value: row[0] };
    if (type === "stream") return { name: row[0], fields: row.slice(1) };
    return { index: +cursor + at, name: row[0], value: row[1] };
  });
}

const isWhole = part => !part || part.bytes.length === part.length;

const pairs = fields => fields.flatMap((name, at) => (at % 2 ? [] : [[name, fields[at + 1]]]));

function cells(type, { index, name, value, fields }) {
  const label = name && (isWhole(name) ? showName(name.bytes) : showPreview(name));
  if (type === "stream") {
    const pair = ([name, value]) => make("span.pair", showName(name.bytes, 60), showPreview(value));
    const ms = parseInt(name.bytes);
    const isTime = TIME_MS_MIN <= ms && ms < TIME_MS_MAX;
    const time = isTime && make("div.detail", new Date(ms).toLocaleString());
    return [[label, time], pairs(fields).map(pair)];
  }
  const position = (type === "zset" || type === "list") && number(index);
  return [position, label, value && showPreview(value)].filter(Boolean);
}

// Shows all of an element that the server has sent.
export function view(kind, { name, value, fields }) {
  const part = (title, it) => [
    make(
      "h2",
      title,
      !isWhole(it) && ` (the first ${number(it.bytes.length)} of ${number(it.length)} bytes)`,
    ),
    showValue(it.bytes),
  ];
  if (fields)
    return openViewer(
      `Entry ${name.bytes}`,
      pairs(fields).map(([name, value]) => part(showName(name.bytes), value)),
    );
  openViewer(`View ${kind.unit}`, [
    name && part(kind.name, name),
    value && part(kind.value, value),
  ]);
}

// Counts down the TTLs of the fields.
export function updateTtls() {
  for (const cell of $("value").querySelectorAll("[data-expires]")) {
    put(cell, duration(cell.dataset.expires - performance.now()));
  }
}

// Each element has its page, on whose version an edit depends.
function elementTable(all) {
  const kind = COLLECTIONS[shown.type];
  const hasTtls = all.some(({ element }) => element.name?.ttl_ms !== undefined);
  const ttl = (page, ms) =>
    ms === undefined ? "none" : make("span", { "data-expires": page.time + ms }, duration(ms));
  const row = ({ page, element }) => {
    const own = () => (matches ? page : shown);
    const mayRemove = page.may.edit && isWhole(element.name);
    const mayEdit = mayRemove && element.value && isWhole(element.value);
    const actions = [
      button("View", () => view(kind, element), "quiet"),
      mayEdit && button("Edit", () => editElement(own(), element), "quiet"),
      mayRemove && button("Remove", () => removeElement(own(), element), "quiet"),
    ];
    const ttls = hasTtls ? [ttl(page, element.name.ttl_ms)] : [];
    return [...cells(page.type, element), ...ttls, actions];
  };
  const ttls = hasTtls ? ["TTL.number"] : [];
  return table([...COLUMNS[shown.type], ...ttls, "Actions.actions"], all.map(row));
}

function showMatches() {
  const { found, searched, cursor, error } = matches;
  const kind = COLLECTIONS[shown.type];
  const count = plural(found.length, "match", "matches");
  const summary = `${count} in ${plural(searched, kind.unit, kind.units)}`;
  const more = () => matches.isRunning || matches.run();
  const versions = found.map(({ page }) => page.stamp);
  render($("value"), [matches.bytes, versions, summary, !!error], () => [
    make("p.summary.filtered", { role: "status" }, summary, cursor !== null && " so far"),
    error && make("p.alert", { role: "alert" }, sentence(error)),
    found.length > 0 && elementTable(found),
    cursor !== null && button("Continue the search", more),
  ]);
  // The collection has changed during the search.
  if (matches.page !== shown) showCollection(shown);
}

// Stops a search whose results have no place any more.
export function leaveCollection() {
  matches?.cancel();
  shown = matches = null;
  filter.value = "";
}

export function showCollection(page) {
  shown = page;
  const kind = COLLECTIONS[page.type];
  render($("value-tools"), [page.type, page.may], () => [
    filter,
    page.may.edit && button(`Add ${kind.unit}`, () => addElement(shown), "primary"),
  ]);
  const bytes = encode(filter.value.trim());
  // A collection that changes faster than a search ends would never show a result.
  if (matches?.isRunning && matches.bytes === bytes) return;
  matches?.cancel();
  matches = bytes ? new Matches(page, bytes, elementsOf, showMatches) : null;
  if (matches) return matches.run();
  render($("value"), [page.type, page.rows, page.cursor, page.may], () =>
    page.rows.length
      ? elementTable(elementsOf(page).map(element => ({ page, element })))
      : empty(`This page has no ${kind.title.toLowerCase()}.`),
  );
}
