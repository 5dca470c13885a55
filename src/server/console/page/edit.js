// The forms that create, change and delete keys and their elements.

import { call } from "./api.js";
import { COLLECTIONS, KINDS, elementsOf, typeOptions } from "./collection.js";
import { confirm } from "./confirm.js";
import { openForm } from "./dialog.js";
import { make } from "./dom.js";
import { jsonField, lineField, valueField } from "./editor.js";
import { go } from "./route.js";
import { showName, showPreview, showValue } from "./text.js";
import { DOCUMENT, FILTER, typeName } from "./types.js";
import { duration, number, plural } from "./widgets.js";

const UNITS = { ms: 1, s: 1000, min: 60000, m: 60000, h: 3600000, d: 86400000 };

const currentValue = bytes => [make("h2", "Current value"), showValue(bytes)];

// Shows the length and the TTL of a newer page, for changes that replace no value.
function summary({ type, length, ttl_ms }) {
  const { unit, units } = KINDS[type];
  const ttl = ttl_ms === null ? "no TTL" : `a TTL of ${duration(ttl_ms)}`;
  return make("p", `It now has ${plural(length, unit, units)} and ${ttl}.`);
}

export function editString(page) {
  const [[{ bytes }]] = page.rows;
  const range = bytes.length === page.length ? null : [+page.cursor, +page.cursor + bytes.length];
  const field = valueField(
    range ? `Bytes ${number(range[0])} to ${number(range[1] - 1)}` : "Value",
    bytes,
  );
  openForm({
    title: "Edit value",
    page,
    content: field.element,
    change: () => ({ action: "set_string", value: btoa(field.read()), range }),
    // The bytes of a range may have moved.
    current: newer => !range && newer.next === null && currentValue(newer.rows[0][0].bytes),
  });
}

export function editTtl(page) {
  const left = page.expiresAt === null ? "" : duration(page.expiresAt - performance.now());
  const field = lineField("Expire in", left);
  const hint = make(
    "p.note",
    "For example 90 s, 15 min or 2 d 12 h. Leave it empty to remove the TTL.",
  );
  const change = () => ({ action: "expire", ms: parseDuration(field.read()) });
  openForm({
    title: "Set TTL",
    page,
    content: make("div", field.element, hint),
    change,
    current: summary,
  });
}

// Returns milliseconds, or null for an empty text. A number without a unit is in seconds.
function parseDuration(text) {
  if (!text.trim()) return null;
  let total = 0;
  const rest = text.replace(/(\d+(?:\.\d+)?) *(ms|min|[smhd]|$)/g, (_, amount, unit) => {
    total += Math.round(amount * UNITS[unit || "s"]);
    return "";
  });
  if (!rest.trim() && total > 0 && Number.isSafeInteger(total)) return total;
  throw new Error("expected a duration above zero, such as 90 s or 2 d 12 h");
}

// A sharded store reports no single changes, so the page reports its own removals to the search.
const removing = (page, next) => ({
  ...page,
  saved() {
    dispatchEvent(new CustomEvent("keyremoved", { detail: page.key }));
    next();
  },
});

export function renameKey(page) {
  const { database } = page;
  const field = lineField("New name", page.key);
  let key;
  async function change() {
    key = field.read();
    if (key === page.key) throw new Error("the key already has this name");
    const rename = { action: "rename", to: btoa(key) };
    const other = await call("key", { database, key: rename.to });
    if (other.type === "none") return rename;
    if (other.is_lock) throw new Error("a lock with this name is held; choose another name");
    const warning = [
      make(
        "p",
        `The ${typeName(other.type)} `,
        showName(key),
        " exists, and its value will be lost.",
      ),
      summary(other),
    ];
    if (await confirm("Replace key", warning, "Replace")) {
      return { ...rename, replaces: other.stamp };
    }
    throw new Error("a key with this name already exists");
  }
  openForm({
    title: "Rename key",
    page: removing(page, () => go({ database, key })),
    content: field.element,
    confirm: "Rename",
    change,
    current: summary,
  });
  field.element.control.select();
}

export function deleteKey(page) {
  const content = [
    make("p", "The key and its value are deleted on all nodes. This cannot be undone."),
    page.is_lock &&
      make(
        "p.alert",
        "This key is a lock. Deleting it revokes its holder's lease, and the next waiter gets it.",
      ),
  ];
  const change = () => ({ action: "delete" });
  openForm({
    title: "Delete key",
    page: removing(page, page.saved),
    content,
    confirm: "Delete",
    style: "danger",
    change,
    current: summary,
  });
}

function newDocument() {
  const field = jsonField("{}");
  const change = () => ({ action: "set_json", path: btoa("$"), value: btoa(field.read()) });
  return { content: [field.element], change };
}

function newFilter() {
  const [capacity, rate] = [lineField("Capacity", "10000"), lineField("Error rate", "0.01")];
  const change = () => ({
    action: "create_filter",
    capacity: btoa(capacity.read()),
    error_rate: btoa(rate.read()),
  });
  return { content: [capacity.element, rate.element], change };
}

// Returns the fields of a new element or key, and a function that returns its change.
function newElement(type) {
  if (type === DOCUMENT) return newDocument();
  if (type === FILTER) return newFilter();
  const kind = KINDS[type];
  const name = kind.name && lineField(kind.name);
  const value = kind.value && (type === "zset" ? lineField : valueField)(kind.value);
  const change = () => ({
    action: kind.action ? `add_${kind.action}` : "set_string",
    name: name && btoa(name.read()),
    value: value && btoa(value.read()),
  });
  return { content: [name?.element, value?.element], change };
}

export function addElement(page) {
  const title = `Add ${COLLECTIONS[page.type].unit}`;
  openForm({ title, page, confirm: "Add", current: summary, ...newElement(page.type) });
}

export function createKey(database, prefix, saved) {
  const name = lineField("Name", prefix);
  const type = make("select", typeOptions());
  const fields = make("div.form");
  let element;
  type.onchange = () => {
    element = newElement(type.value);
    fields.replaceChildren(...element.content.filter(Boolean));
  };
  type.onchange();
  openForm({
    title: "New key",
    page: { database, stamp: 0, saved },
    content: [name.element, make("label", "Type", type), fields],
    confirm: "Create",
    target: name.read,
    change: () => element.change(),
  });
}

// Returns the change of one element, and a function that shows that element in a newer page. An
// item of a list is identified only by its index, so it must still have the same value.
function ofElement(page, { index, name, value }, verb) {
  const change = {
    action: `${verb}_${COLLECTIONS[page.type].action}`,
    index,
    name: name && btoa(name.bytes),
  };
  const isSame = other =>
    name
      ? other.name.bytes === name.bytes
      : other.index === index && other.value.bytes === value.bytes;
  const current = newer => {
    const found = elementsOf(newer).find(isSame);
    return found && (found.value ? currentValue(found.value.bytes) : summary(newer));
  };
  return { change, current };
}

export function editElement(page, element) {
  const kind = COLLECTIONS[page.type];
  const { change, current } = ofElement(page, element, "set");
  const title = element.name
    ? [`${kind.value} of `, showName(element.name.bytes)]
    : `Item ${number(element.index)}`;
  const field = (page.type === "zset" ? lineField : valueField)(
    make("span", title),
    element.value.bytes,
  );
  const changed = () => ({ ...change, value: btoa(field.read()) });
  openForm({ title: `Edit ${kind.unit}`, page, content: field.element, change: changed, current });
}

export function removeElement(page, element) {
  const { unit } = COLLECTIONS[page.type];
  const { change, current } = ofElement(page, element, "remove");
  const isLast = page.length === 1 && page.type !== "stream";
  const content = [
    make("p", element.name ? showName(element.name.bytes) : showPreview(element.value)),
    isLast && make("p.alert", `This is the last ${unit}, so the key is deleted too.`),
  ];
  openForm({
    title: `Remove ${unit}`,
    page,
    content,
    confirm: "Remove",
    style: "danger",
    change: () => change,
    current,
  });
}
