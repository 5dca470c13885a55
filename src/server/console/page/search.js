// A search for keys. The server scans one slice per request, so a search can stop at any time.

import { call } from "./api.js";
import { literalPattern, unescape } from "./bytes.js";
import { missingNote, plural, sentence } from "./widgets.js";

// A search pauses when it has found this many more keys.
const STEP = 200;

export class Search {
  #found = [];
  #scanned = 0;
  #after = null;
  #isDone = false;
  #isWaiting = false;
  #error = null;
  #missing = "";
  isRunning = false;

  // `text` is a glob pattern, or else a text that the keys must contain. `type` may be null.
  constructor(database, text, type, onchange) {
    Object.assign(this, { database, type, onchange });
    const pattern = unescape(text, { isPattern: true });
    // The key whose name is `text`.
    this.exact = pattern.replace(/\\([^])/g, "$1");
    this.isPattern = /[*?[]/.test(pattern.replace(/\\[^]/g, ""));
    this.pattern = this.isPattern ? pattern : `*${literalPattern(this.exact)}*`;
  }

  async run() {
    const wanted = this.#found.length + STEP;
    [this.isRunning, this.#error] = [true, null];
    if (this.#isWaiting) return;
    this.#isWaiting = true;
    try {
      while (this.isRunning && !this.#isDone && this.#found.length < wanted) {
        this.onchange();
        const request = {
          database: this.database,
          pattern: btoa(this.pattern),
          type: this.type,
          after: this.#after,
        };
        const { keys, scanned, after, missing } = await call("search", request);
        this.#missing ||= missingNote({ missing });
        this.#found.push(...keys.map(({ name, type }) => ({ name: atob(name), type })));
        this.#scanned += scanned;
        [this.#after, this.#isDone] = [after, after === null];
      }
    } catch (error) {
      this.#error = error;
    }
    this.isRunning = this.#isWaiting = false;
    this.onchange();
  }

  #repeat() {
    if (this.#isWaiting) return;
    [this.#found, this.#scanned, this.#after, this.#isDone] = [[], 0, null, false];
    this.#missing = "";
    this.run();
  }

  isIncomplete() {
    return !!(this.#error || this.#missing);
  }

  stop() {
    this.isRunning = false;
  }

  // Drops the keys that were removed.
  update(changes) {
    const removed = new Set(changes?.filter(({ type }) => !type).map(({ key }) => key));
    this.#found = this.#found.filter(({ name }) => !removed.has(name));
    this.onchange();
  }

  // Returns the rows of the tree. One of them opens a key by name, which needs no scan.
  rows(keyRow) {
    const rows = this.#found.map(entry => keyRow(entry, 0, 0));
    if (!this.isPattern && !this.#found.some(({ name }) => name === this.exact)) {
      const open = { ...keyRow({ name: this.exact }, 0, 0), text: "Open" };
      rows.splice(this.#isDone ? rows.length : 0, 0, open);
    }
    if (!this.isRunning && this.#missing) {
      rows.unshift({ id: "again", depth: 0, text: "Search again", activate: () => this.#repeat() });
    }
    if (!this.isRunning && !this.#isDone) {
      rows.push({ id: "more", depth: 0, text: "Continue the search…", activate: () => this.run() });
    }
    return rows;
  }

  status() {
    if (this.#error) return sentence(this.#error);
    const found = plural(this.#found.length, "match", "matches");
    const status = `${found} in ${plural(this.#scanned, "key")}${this.#isDone ? "" : " so far"}`;
    return this.#missing ? `${status}. ${this.#missing}` : status;
  }
}
