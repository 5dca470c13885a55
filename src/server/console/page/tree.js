// The tree widget, with the roles and the keys of the WAI-ARIA tree view pattern.
//
// It shows a flat list of rows. A row has a unique `id`, a `depth`, and `activate()`. It has either
// a `text`, or a `label` of bytes with the `type` of a key or the `count` of a folder, which also
// has `isOpen`.

import { make } from "./dom.js";
import { showName } from "./text.js";
import { badge } from "./widgets.js";

const PAGE_ROWS = 15;

export class Tree {
  #rows = [];
  // The element of each row by id. An unchanged row keeps its element.
  #items = new Map();
  #activeId = null;
  #serial = 0;

  constructor(element) {
    this.element = element;
    element.onkeydown = event => this.#press(event);
    element.onfocus = () => this.#activate(Math.max(0, this.#position()), false);
  }

  show(rows) {
    const [before, position] = [this.#items, this.#position()];
    this.#rows = rows;
    this.#items = new Map(rows.map(row => [row.id, this.#item(row, before.get(row.id))]));
    for (const [id, item] of before) if (this.#items.get(id) !== item) item.remove();
    let next = this.element.firstChild;
    for (const item of this.#items.values()) {
      if (item === next) next = next.nextSibling;
      else this.element.insertBefore(item, next);
    }
    // If the active row is gone, the row in its place takes over.
    const active = this.#position() < 0 ? Math.min(position, rows.length - 1) : this.#position();
    this.#activate(active, false);
  }

  // Makes a row active, and scrolls to it.
  reveal(id) {
    this.#activate(this.#rows.findIndex(row => row.id === id));
  }

  #position() {
    return this.#rows.findIndex(row => row.id === this.#activeId);
  }

  #item(row, former) {
    const state = JSON.stringify(row);
    if (former?.state === state) return former;
    const attributes = {
      id: `row-${this.#serial++}`,
      role: "treeitem",
      "aria-level": row.depth + 1,
      "aria-expanded": row.isOpen?.toString(),
      "aria-selected": row.isSelected?.toString(),
      onclick: () => {
        this.#activate(
          this.#rows.findIndex(other => other.id === row.id),
          false,
        );
        this.#rows[this.#position()].activate();
      },
    };
    const label = row.label !== undefined && showName(row.label);
    const detail = row.type ? badge(row.type) : row.count && make("span.count", row.count);
    const item = make("div", attributes, row.text && make("span.text", row.text), label, detail);
    item.style.setProperty("--depth", Math.min(row.depth, 12));
    return Object.assign(item, { state });
  }

  #activate(position, scrolls = true) {
    const row = this.#rows[position];
    if (!row) return;
    const item = this.#items.get(row.id);
    this.#activeId = row.id;
    this.element.querySelector(".active")?.classList.remove("active");
    item.classList.add("active");
    this.element.setAttribute("aria-activedescendant", item.id);
    if (scrolls) item.scrollIntoView({ block: "nearest" });
  }

  #press(event) {
    const [rows, at] = [this.#rows, Math.max(0, this.#position())];
    const row = rows[at];
    if (!row || event.ctrlKey || event.metaKey || event.altKey) return;
    const moveTo = position => this.#activate(Math.max(0, Math.min(position, rows.length - 1)));
    const parent = () => rows.findLastIndex((other, it) => it < at && other.depth < row.depth);
    const actions = {
      ArrowDown: () => moveTo(at + 1),
      ArrowUp: () => moveTo(at - 1),
      PageDown: () => moveTo(at + PAGE_ROWS),
      PageUp: () => moveTo(at - PAGE_ROWS),
      Home: () => moveTo(0),
      End: () => moveTo(Infinity),
      ArrowRight: () => (row.isOpen ? moveTo(at + 1) : row.isOpen === false && row.activate()),
      ArrowLeft: () => (row.isOpen ? row.activate() : this.#activate(parent())),
      Enter: row.activate,
      " ": row.activate,
    };
    if (actions[event.key]) {
      event.preventDefault();
      actions[event.key]();
    } else if (event.key.length === 1) {
      const begins = other => other.label?.[0]?.toLowerCase() === event.key.toLowerCase();
      const later = rows.findIndex((other, position) => position > at && begins(other));
      this.#activate(later < 0 ? rows.findIndex(begins) : later);
    }
  }
}
