// The view of search indexes: all of them, or one with a query and its results.

import { $, make } from "./dom.js";
import { TYPING } from "./editor.js";
import { bytes } from "./format.js";
import { membersOf } from "./json.js";
import { Panel } from "./panel.js";
import { href, route } from "./route.js";
import { showName, showPreview } from "./text.js";
import {
  andMore,
  badge,
  empty,
  gauge,
  keyLink,
  number,
  plural,
  sentence,
  table,
} from "./widgets.js";

/**
 * @template T
 * @typedef {import("./services.js").Some<T>} Some
 */

/**
 * @typedef {import("./document.js").Cell} Cell
 * @typedef {Record<"name" | "source" | "type" | "element", string> & {dimensions: number}} Field
 * @typedef {Record<"name" | "type" | "failure" | "failed_key", string>
 *   & Record<"documents" | "size" | "progress" | "failures", number>
 *   & {error?: string, prefixes: Some<string>, fields: Some<Field>}} Index
 * @typedef {{key: Cell, fields: Some<Cell[]>}} Result
 */

// Indexes cover only this database.
const database = 0;

// The most members shown of a document, and the most numbers shown of a vector.
const [MEMBERS_MAX, NUMBERS_MAX] = [16, 4];

/** @type {Record<string, (view: DataView, index: number) => number>} */
const ELEMENTS = {
  FLOAT64: (view, index) => view.getFloat64(8 * index, true),
  FLOAT32: (view, index) => view.getFloat32(4 * index, true),
  FLOAT16: (view, index) => shortFloat(view.getUint16(2 * index, true), 10),
  BFLOAT16: (view, index) => shortFloat(view.getUint16(2 * index, true), 7),
};

/** @type {(bits: number, fractionBits: number) => number} */
function shortFloat(bits, fractionBits) {
  const [exponent, fraction] = [(bits & 0x7fff) >> fractionBits, (bits / 2 ** fractionBits) % 1];
  const [sign, bias] = [bits >> 15 ? -1 : 1, 2 ** (14 - fractionBits) - 1];
  if (exponent > 2 * bias) return fraction ? NaN : sign * Infinity;
  return sign * (exponent ? 1 + fraction : 2 * fraction) * 2 ** (exponent - bias);
}

/** @type {(value: Cell, field: Field) => HTMLElement} */
function showVector(value, { source, element, dimensions }) {
  const start = value.bytes.slice(0, 32 * NUMBERS_MAX);
  const view = new DataView(Uint8Array.from(start, it => it.charCodeAt(0)).buffer);
  const isJson = atob(source).startsWith("$") && start.startsWith("[");
  if (!isJson && 8 * value.length !== dimensions * +element.slice(-2)) return showPreview(value);
  const numbers = Array.from({ length: Math.min(dimensions, NUMBERS_MAX) }, (_, at) =>
    isJson ? parseFloat(start.slice(1).split(",")[at]) : ELEMENTS[element](view, at),
  );
  const text = numbers.map(it => +it.toPrecision(4)).join(", ");
  const size = make("span.absent", `${dimensions} × ${element}`);
  return make("span.preview", `[${text}${dimensions > NUMBERS_MAX ? ", …" : ""}] `, size);
}

/** @param {Field} field */
const showField = ({ name, source, type, element, dimensions }) =>
  make(
    "div",
    [showName(atob(name), 60), " ", badge(type.toLowerCase()), " "],
    make(
      "span.detail",
      element && `${dimensions} × ${element} `,
      source !== name && showName(atob(source), 60),
    ),
  );

/** @param {Index} index */
function indexRow(index) {
  const { error, prefixes, fields, progress, failures } = index;
  const key = atob(index.name);
  if (error) return [showName(key), make("span.detail", sentence(error)), "", "", "", ""];
  const patterns = prefixes.some.map(it => [" ", showName(atob(it) + "*", 60)]);
  return [
    [
      make("a", { href: href({ view: "indexes", key }) }, showName(key)),
      make("div.detail", badge(index.type.toLowerCase()), patterns),
      andMore(prefixes.total - patterns.length),
    ],
    [fields.some.map(showField), andMore(fields.total - fields.some.length)],
    number(index.documents),
    bytes(index.size),
    progress < 1 ? gauge(`${Math.floor(100 * progress)} %`, progress, 1) : "ready",
    failures
      ? [
          [make("span.badge.warning", number(failures)), " last: "],
          keyLink(atob(index.failed_key), database),
          make("div.detail", index.failure),
        ]
      : "none",
  ];
}

// The node logs each denial, so a list with one is not reloaded.
let hasDenial = false;

/** @param {{rows: Index[]}} page */
function showIndexes({ rows }) {
  hasDenial = rows.some(it => it.error?.startsWith("NOPERM"));
  if (!rows.length) return empty("There are no search indexes. Create one with FT.CREATE.");
  const figures = ["Documents.number", "Memory.number", "Build.position", "Failures.first"];
  return table(["Index", "Fields", ...figures], rows.map(indexRow));
}

/** @param {Cell} cell */
const decoded = cell => ({ ...cell, bytes: atob(cell.bytes) });

/** @type {(result: Result, vectors: Field[]) => unknown[]} */
function resultRow(result, vectors) {
  const [key, pairs] = [decoded(result.key), result.fields.some.map(it => it.map(decoded))];
  // A JSON document is the only field of its result.
  const isObject = pairs.length === 1 && pairs[0][0].bytes === "$" && pairs[0][1].bytes[0] === "{";
  const members = isObject ? membersOf(pairs[0][1].bytes) : [];
  /** @type {Cell[][]} */
  const shown = members.length ? members.slice(0, MEMBERS_MAX) : pairs;
  const lines = shown.map(([name, value]) => {
    const vector = vectors.find(it => atob(it.source) === (isObject ? "$." : "") + name.bytes);
    const content = vector ? showVector(value, vector) : showPreview(value);
    return make("span.pair", showName(name.bytes, 60), content);
  });
  return [
    key.bytes.length === key.length ? keyLink(key.bytes, database) : showPreview(key),
    [lines, andMore((members.length || result.fields.total) - lines.length)],
  ];
}

/** @param {{rows: Result[], vectors: Field[], start: number, total: number}} page */
function showResults({ rows, vectors, start, total }) {
  const range = rows.length > 0 && `${number(start + 1)} to ${number(start + rows.length)} of `;
  const cells = rows.map(it => resultRow(it, vectors));
  return [
    make("p.summary", { role: "status" }, range, plural(total, "result")),
    range && table(["Key.first", "Fields"], cells),
  ];
}

const [list, results] = [new Panel("indexes", showIndexes), new Panel("query", showResults)];
const placeholder = "Such as hello @tag:{a} @price:[1 10]";
const input = make("input.code", { ...TYPING, placeholder });
const example = 'For $user and a vector $v: {"user": "ada", "v": [0.5, 1]}';
const parameters = make("input.code", { ...TYPING, placeholder: example });

/** @type {string | null} The selected index, in base64. */
let index = null;

/** @param {Event} [event] */
function search(event) {
  event?.preventDefault();
  const request = { query: input.value.trim() || "*", parameters: parameters.value };
  results.open(index === null ? null : { database, index, ...request });
}

const controls = [
  make("label", "Query", input),
  make("label.wide", "Parameters", parameters),
  make("button.primary", "Search"),
];
$("indexes")?.append(list.element);
$("query")?.append(
  make("form.fields", { role: "search", onsubmit: search }, controls),
  results.element,
);

function open() {
  const [{ key }, previous] = [route(), index];
  index = key === null ? null : btoa(key);
  const all = make("a", { href: href({ view: "indexes" }) }, "Search indexes");
  const title = key === null ? [all.textContent] : [all, " › ", showName(key)];
  $("indexes-title")?.replaceChildren(...title);
  $("query")?.toggleAttribute("hidden", key === null);
  list.open({ database, index });
  input.focus();
  // The results stay when the user returns from one of their keys.
  if (index === previous) return;
  input.value = parameters.value = "";
  results.open(null);
}

export const indexesView = { open, update: () => hasDenial || list.update() };
