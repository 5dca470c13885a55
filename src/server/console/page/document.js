// A JSON document as a tree. A page has up to 100 children of one value. Smaller children unfold in
// place, and larger ones open as a page of their own. All texts and paths are byte strings.

import { decode, encode } from "./bytes.js";
import { view } from "./collection.js";
import { openForm } from "./dialog.js";
import { $, make, render } from "./dom.js";
import { jsonField, lineField } from "./editor.js";
import { membersOf } from "./json.js";
import { showName, showPreview, showValue } from "./text.js";
import { button, number } from "./widgets.js";

/**
 * @typedef {{bytes: string, length: number}} Cell The start of a text, and its whole length.
 * @typedef {{path: string, start: number, count: number, text: Cell}} Part
 * @typedef {{key: string, part: Part, rows: Cell[][], may: {edit: boolean}}} Page
 * @typedef {{path: string, label: string | number, text: Cell, rows?: Cell[][], start?: number}}
 *   Item A value in the tree. Its path is empty if a name in it is truncated.
 */

const CHILDREN_MAX = 100;

// A page of up to this size starts with all its values unfolded.
const UNFOLDED_BYTES_MAX = 1024;

// The length from which `showPreview` truncates a text.
const PREVIEW_BYTES = 200;

const STEP = /\[(?:\d+|"(?:[^"\\]|\\.)*")\]/g;

/** @type {Page} */
let shown;
let format = "Tree";

/** @type {Map<string, boolean>} Whether a path is unfolded, if the user has chosen that. */
const unfolded = new Map();

/** @param {Cell} cell */
const isWhole = cell => cell.bytes.length === cell.length;

/** @param {Item} item */
const unitOf = item => ({ "{": "member", "[": "element" })[item.text.bytes[0]];

/** @param {string | number} label */
const stepTo = label =>
  typeof label === "number" ? `[${label}]` : `["${label.replace(/["\\]/g, "\\$&")}"]`;

/** @param {string} path */
const stepsOf = path => [...(path.match(STEP) ?? [])];

/** @type {(page: Page) => Item} */
function rootOf({ part, rows }) {
  const [path, text] = [encode(part.path), { ...part.text, bytes: atob(part.text.bytes) }];
  return { path, label: path, text, rows, start: part.start };
}

/** @type {(item: Item) => Item[]} */
function childrenOf(item) {
  /** @type {Cell[][]} */
  const rows = item.rows ?? membersOf(item.text.bytes);
  return rows.map(([name, text], at) => {
    const label = unitOf(item) === "member" ? name.bytes : (item.start ?? 0) + at;
    return { path: isWhole(name) ? item.path + stepTo(label) : "", label, text };
  });
}

/** @type {(item: Item, path: string) => Item | undefined} */
function find(item, path) {
  if (item.path === path) return item;
  const child = childrenOf(item).find(it => it.path && path.startsWith(it.path));
  return child && find(child, path);
}

/**
 * Opens a form that changes a value.
 * @param {Item} item
 * @param {{title: string, content: unknown, change: () => object,
 *   confirm?: string, style?: string}} form
 */
function openChange(item, form) {
  /** @param {Page} newer */
  function current(newer) {
    // After another change, an index may refer to a different element.
    const found = stepsOf(item.path).every(it => it[1] === '"') && find(rootOf(newer), item.path);
    if (!found || !isWhole(found.text) || unitOf(found) !== unitOf(item)) return null;
    return [make("h2", "Current value"), showValue(found.text.bytes)];
  }
  const content = [make("p", showName(item.path)), form.content];
  const change = () => ({ path: btoa(item.path), ...form.change() });
  openForm({ ...form, page: shown, content, change, current, target: null });
}

/** @param {Item} item */
function edit(item) {
  const field = jsonField(item.text.bytes);
  const change = () => ({ action: "set_json", value: btoa(field.read()) });
  openChange(item, { title: "Edit value", content: field.element, change });
}

/** @param {Item} item */
function add(item) {
  const [name, field] = [unitOf(item) === "member" ? lineField("Name") : null, jsonField()];
  const change = () => ({
    action: name ? "add_json" : "append_json",
    path: btoa(item.path + (name ? stepTo(name.read()) : "")),
    value: btoa(field.read()),
  });
  const content = [name?.element, field.element];
  openChange(item, { title: `Add ${unitOf(item)}`, content, change, confirm: "Add" });
}

/** @param {Item} item */
function remove(item) {
  const [content, change] = [make("p", showPreview(item.text)), () => ({ action: "remove_json" })];
  openChange(item, { title: "Remove value", content, change, confirm: "Remove", style: "danger" });
}

/**
 * @param {Page} page
 * @param {(cursor: string) => Promise<void>} turn Loads another page.
 */
export function showDocument(page, turn) {
  if (shown?.key !== page.key) unfolded.clear();
  shown = page;
  const root = rootOf(page);

  /** @param {string} path */
  async function open(path) {
    await turn(decode(path) ?? "");
    $("key")?.focus();
  }

  /** @param {Item} item */
  function actions(item) {
    const { path, text } = item;
    /** @type {(name: string, act: (item: Item) => unknown) => HTMLElement} */
    const action = (name, act) =>
      button(name, () => act(item), "quiet", { "aria-label": `${name} ${decode(path)}` });
    const isLong = !unitOf(item) && text.length > PREVIEW_BYTES;
    return [
      item !== root && !isWhole(text)
        ? action("Open", () => open(path))
        : isLong && action("View", () => viewValue(text)),
      page.may.edit && [
        unitOf(item) && action("Add", add),
        isWhole(text) && action("Edit", edit),
        item !== root && action("Remove", remove),
      ],
    ];
  }

  /** @type {(item: Item) => HTMLElement} */
  function branch(item) {
    const { path, label, text } = item;
    const hasChildren = !!unitOf(item) && text.length > 2;
    const folds = hasChildren && item !== root && !!path && isWhole(text);
    const isOpen = folds
      ? (unfolded.get(path) ?? root.text.length <= UNFOLDED_BYTES_MAX)
      : hasChildren && item === root;
    const toggle = () => {
      unfolded.set(path, !isOpen);
      showDocument(shown, turn);
    };
    const name = typeof label === "number" ? make("span.name", String(label)) : showName(label);
    const tone = unitOf(item) ? "detail" : text.bytes[0] === '"' ? "json-string" : "json-literal";
    const kind = unitOf(item) === "member" ? "object" : "array";
    const children = isOpen ? childrenOf(item) : [];
    const all = () => button(`Open all ${number(children.length)}`, () => open(path), "quiet");
    return make(
      "li",
      make(
        "div.member",
        folds
          ? button(name, toggle, "quiet.label", { "aria-expanded": String(isOpen) })
          : make("span.label", name),
        make(`span.content.${tone}`, isOpen ? kind : showPreview(text)),
        make("span.actions", path && actions(item)),
      ),
      isOpen &&
        make(
          "ul",
          children.slice(0, CHILDREN_MAX).map(branch),
          children.length > CHILDREN_MAX && make("li", all()),
        ),
    );
  }

  /** @param {string} name */
  function option(name) {
    const choose = () => {
      format = name;
      showDocument(shown, turn);
    };
    return button(name, choose, "plain", { "aria-pressed": String(name === format) });
  }

  const parent = "$" + stepsOf(root.path).slice(0, -1).join("");
  render($("value-tools"), [root.path, format], () => [
    root.path !== "$" && button("Up", () => open(parent)),
    make("div.switch", { role: "group", "aria-label": "Format" }, ["Tree", "Text"].map(option)),
  ]);
  const { bytes, length } = root.text;
  const note = `The first ${number(bytes.length)} of ${number(length)} bytes`;
  render($("value"), [root, page.may, format, [...unfolded]], () =>
    format === "Tree"
      ? make("ul.document", branch(root))
      : isWhole(root.text)
        ? showValue(bytes)
        : [make("p.summary", note), showValue(bytes, "Text")],
  );
}

/** @param {Cell} value */
const viewValue = value =>
  view({ unit: "value", value: "Value" }, { name: null, value, fields: null });
