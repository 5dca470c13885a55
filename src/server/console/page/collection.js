// One page of a hash, a set, a sorted set, a list, an array or a stream, as a table.

import { openViewer } from "./dialog.js";
import { $, make, render } from "./dom.js";
import { addElement, editElement, removeElement } from "./edit.js";
import { showName, showPreview, showValue } from "./text.js";
import { DOCUMENT, FILTER, typeName } from "./types.js";
import { button, empty, number, table } from "./widgets.js";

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

let shown;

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
    return [label, pairs(fields).map(pair)];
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

export function showCollection(page) {
  shown = page;
  const kind = COLLECTIONS[page.type];
  render(
    $("value-tools"),
    [page.type, page.may],
    () => page.may.edit && button(`Add ${kind.unit}`, () => addElement(shown), "primary"),
  );
  const row = element => {
    const mayRemove = page.may.edit && isWhole(element.name);
    const mayEdit = mayRemove && element.value && isWhole(element.value);
    const actions = [
      button("View", () => view(kind, element), "quiet"),
      mayEdit && button("Edit", () => editElement(shown, element), "quiet"),
      mayRemove && button("Remove", () => removeElement(shown, element), "quiet"),
    ];
    return [...cells(page.type, element), actions];
  };
  render($("value"), [page.type, page.rows, page.cursor, page.may], () =>
    page.rows.length
      ? table([...COLUMNS[page.type], "Actions.actions"], elementsOf(page).map(row))
      : empty(`This page has no ${kind.title.toLowerCase()}.`),
  );
}
