// The keys of one database by prefix. Only the levels that are visible are loaded.

import { call, isTemporary } from "./api.js";
import { missingNote, sentence } from "./widgets.js";

// A level loads this many entries at first, and again for each "Show more".
const STEP = 100;

// While too many keys change to follow each, the visible levels are reloaded at this interval.
const RELOAD_MS = 3000;

// The most folders that are opened to reveal a key.
const REVEAL_DEPTH_MAX = 16;

// Returns the name of the entry under `prefix` that is or contains `key`.
function entryOf(prefix, key) {
  const end = key.slice(prefix.length).search(/[:/]/);
  return end < 0 ? key : key.slice(0, prefix.length + end + 1);
}

export class Levels {
  // The level of each open folder, by prefix.
  #open = new Map();
  #isLoading = false;
  #isStale = false;
  #reloadedAt = 0;

  // `prefixes` are those that the user may list. `onchange` is called when the rows have changed.
  constructor(database, prefixes, onchange) {
    Object.assign(this, { database, prefixes, onchange });
    if (prefixes.length === 1) this.#expand(prefixes[0]);
  }

  #expand(prefix) {
    if (this.#open.has(prefix)) return;
    this.#open.set(prefix, { prefix, entries: null, wanted: STEP, isDirty: true });
  }

  #toggle(prefix) {
    if (!this.#open.has(prefix)) this.#expand(prefix);
    else
      for (const other of this.#open.keys()) if (other.startsWith(prefix)) this.#open.delete(other);
    this.load();
  }

  // Opens the folders that contain a key.
  reveal(key) {
    let prefix = this.prefixes.find(prefix => key.startsWith(prefix));
    for (let depth = 0; prefix !== undefined && depth < REVEAL_DEPTH_MAX; depth++) {
      this.#expand(prefix);
      prefix = /[:/]/.test(key.slice(prefix.length)) ? entryOf(prefix, key) : undefined;
    }
  }

  // Reloads the levels that changed keys affect.
  update(changes) {
    this.#isStale ||= changes === null;
    const reloads = this.#isStale && Date.now() - this.#reloadedAt > RELOAD_MS;
    if (reloads) [this.#isStale, this.#reloadedAt] = [false, Date.now()];
    for (const level of this.#open.values()) {
      level.isDirty ||= reloads || level.retries || changes?.some(it => this.#affects(level, it));
    }
    this.load();
  }

  #affects({ prefix, entries, more }, { key, type }) {
    if (!key.startsWith(prefix)) return false;
    if (!entries || this.#isLoading) return true;
    const name = entryOf(prefix, key);
    const entry = entries.find(entry => entry.name === name);
    if (!entry) return !more || name < entries.at(-1).name;
    if (entry.type || !type) return entry.type !== type;
    // A write cannot change a count that is already a lower bound.
    return !entry.more;
  }

  // Loads the levels that are new or out of date, one request at a time.
  async load() {
    this.onchange();
    if (this.#isLoading) return;
    this.#isLoading = true;
    const levels = [...this.#open.values()];
    for (const level of levels.filter(level => level.isDirty)) {
      await this.#read(level);
      this.onchange();
    }
    this.#isLoading = false;
    const isWaiting = level => level.isDirty && (!levels.includes(level) || level.isExtended);
    if ([...this.#open.values()].some(isWaiting)) this.load();
  }

  async #read(level) {
    Object.assign(level, { isDirty: false, isExtended: false });
    const request = { database: this.database, prefix: btoa(level.prefix) };
    try {
      const entries = [];
      let more = true;
      let missing = "";
      while (more && entries.length < level.wanted) {
        const page = await call("tree", { ...request, after: entries.at(-1)?.encoded });
        entries.push(...page.entries.map(it => ({ ...it, name: atob(it.name), encoded: it.name })));
        more = page.more;
        missing ||= missingNote(page);
      }
      Object.assign(level, { entries, more, missing, error: null, retries: false });
    } catch (error) {
      Object.assign(level, { error, retries: isTemporary(error) });
    }
  }

  // Returns the rows of the tree. `keyRow` makes the row of a key.
  rows(keyRow) {
    const folderRows = ({ name, keys, more }, start, depth) => {
      const level = this.#open.get(name);
      const count = keys && keys + (more ? "+" : "");
      const activate = () => this.#toggle(name);
      const row = {
        id: "folder " + name,
        depth,
        label: name.slice(start),
        count,
        isOpen: !!level,
        activate,
      };
      return level ? [row, ...levelRows(level, depth + 1)] : [row];
    };
    const levelRows = (level, depth) => {
      const start = level.prefix.length;
      const rows = (level.entries ?? []).flatMap(entry =>
        entry.type ? keyRow(entry, start, depth) : folderRows(entry, start, depth),
      );
      const note = (text, activate = () => {}) =>
        rows.push({ id: "note " + level.prefix, depth, text, activate });
      if (!level.entries) note(level.error ? "Unavailable" : "Loading…");
      else if (level.more) note("Show more…", () => this.#extend(level));
      return rows;
    };
    if (this.prefixes[0] === "") return levelRows(this.#open.get(""), 0);
    return this.prefixes.flatMap(name => folderRows({ name }, 0, 0));
  }

  #extend(level) {
    Object.assign(level, { wanted: level.entries.length + STEP, isDirty: true, isExtended: true });
    this.load();
  }

  // Returns a remark on the whole tree, which may be empty.
  status() {
    const levels = [...this.#open.values()];
    const failed = levels.find(level => level.error);
    if (failed) return sentence(failed.error) + (failed.retries ? " Retrying." : "");
    const partial = levels.find(level => level.missing);
    if (partial) return partial.missing;
    const isEmpty = this.prefixes.length === 1 && levels[0]?.entries?.length === 0;
    return isEmpty ? "No keys here yet." : "";
  }
}
