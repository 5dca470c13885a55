// Small elements that several views share.

import { make, put } from "./dom.js";
import { href } from "./route.js";
import { showName } from "./text.js";
import { typeName } from "./types.js";

export const number = value => value.toLocaleString("en");

export const plural = (value, one, many = one + "s") =>
  `${number(value)} ${value === 1 ? one : many}`;

// Formats a duration with its two largest units.
export function duration(ms) {
  const s = Math.max(0, Math.ceil(ms / 1000));
  const units = [
    [86400, "d"],
    [3600, "h"],
    [60, "min"],
    [1, "s"],
  ];
  const first = units.findIndex(([size]) => s >= size);
  if (first < 0) return "0 s";
  const amounts = units.map(([size, name], at) => [
    Math.floor((s % (units[at - 1]?.[0] ?? Infinity)) / size),
    name,
  ]);
  return amounts
    .slice(first, first + 2)
    .filter(([amount]) => amount)
    .flat()
    .join(" ");
}

// Returns an error or a message as a sentence.
export function sentence(error) {
  const text = (error.message ?? error).replace(/^(ERR|NOPERM|TRYAGAIN|INDOUBT) /, "");
  return text.charAt(0).toUpperCase() + text.slice(1) + (text.endsWith(".") ? "" : ".");
}

// Names the groups of a sharded store that a response lacks, or returns an empty text.
export const missingNote = ({ missing = [] }) =>
  missing.map(it => `Keys of group ${it.group} may be missing. ${sentence(it.error)}`).join(" ");

// Shows an error in an alert, or hides the alert if there is none.
export function showError(node, error) {
  node.hidden = !error;
  put(node, error ? sentence(error) : "");
}

export const badge = type => make(`span.badge.${typeName(type)}`, typeName(type));

export const button = (label, onclick, style = "plain", attributes = {}) =>
  make(`button.${style}`, { type: "button", onclick, ...attributes }, label);

export const keyLink = (key, database) =>
  make("a", { href: href({ database, key }) }, showName(key));

export const empty = text => make("p.empty", text);

export const andMore = count => count > 0 && make("div.detail", `and ${number(count)} more`);

// Shows a figure with a bar for its share of `most`.
export const gauge = (text, value, most) =>
  make(
    "span.gauge",
    make("progress", { value, max: most || 1, "aria-hidden": "true" }),
    make("span", text),
  );

// Builds a table. A column is its title, optionally followed by a dot and a class.
export function table(columns, rows) {
  const parts = columns.map(column => column.split("."));
  const style = at => parts[at][1] ?? "text";
  const head = parts.map(([title], at) => make(`th.${style(at)}`, { scope: "col" }, title));
  const cell = (content, at) => make(`td.${style(at)}`, { "data-title": parts[at][0] }, content);
  const body = rows.map(cells => make("tr", cells.map(cell)));
  return make("table.data", make("thead", make("tr", head)), make("tbody", body));
}
