// The view of keys: the tree or the search results, next to the selected key.

import { escapeName } from "./bytes.js";
import { typeOptions } from "./collection.js";
import { $, put } from "./dom.js";
import { createKey } from "./edit.js";
import { TYPING_MS } from "./editor.js";
import { openKey, updateKey } from "./key.js";
import { Levels } from "./levels.js";
import { openPurge } from "./purge.js";
import { go, route } from "./route.js";
import { Search } from "./search.js";
import { Tree } from "./tree.js";
import { sentence } from "./widgets.js";

export function keysView(session) {
  const tree = new Tree($("tree"));
  const prefixes = session.prefixes.map(atob);
  let levels, search, typing;
  let selected = null;
  // The key to scroll to once its row is loaded.
  let unrevealed = null;

  const keyRow = ({ name, type }, start, depth) => ({
    id: "key " + name,
    depth,
    label: name.slice(start),
    type,
    isSelected: name === selected,
    activate: () => go({ key: name }),
  });

  function show() {
    const source = search ?? levels;
    const rows = source.rows(keyRow);
    tree.show(rows);
    if (unrevealed !== null && rows.some(row => row.isSelected)) {
      tree.reveal("key " + unrevealed);
      unrevealed = null;
    }
    put($("tree-status"), source.status() || permissionNote(session));
    $("tree-status").classList.toggle("failure", !!search?.isIncomplete());
    $("search-stop").hidden = !search?.isRunning;
  }

  function startSearch() {
    clearTimeout(typing);
    search?.stop();
    try {
      const [text, type] = [$("pattern").value, $("type").value || null];
      search = text || type ? new Search(levels.database, text || "*", type, show) : null;
      if (search) search.run();
      else show();
    } catch (error) {
      put($("tree-status"), sentence(error));
    }
  }

  $("pattern").oninput = () => {
    clearTimeout(typing);
    typing = setTimeout(startSearch, TYPING_MS);
  };
  $("pattern").onkeydown = event => {
    if (event.key === "ArrowDown") $("tree").focus();
  };
  $("search").onsubmit = event => {
    event.preventDefault();
    startSearch();
    $("tree").focus();
  };
  $("type").append(...typeOptions());
  $("type").onchange = startSearch;
  $("purge").onclick = () => {
    const text = $("pattern").value;
    const pattern = text && search?.isPattern === false ? `*${text}*` : text;
    openPurge(levels.database, pattern, $("type"), startSearch);
  };
  $("search-stop").onclick = () => search.stop();
  $("new-key").onclick = () => createKey(levels.database, prefixes[0] ?? "", key => go({ key }));
  addEventListener("keyremoved", ({ detail: key }) => search?.update([{ key }]));
  addEventListener("keydown", event => {
    if (event.key !== "/" || event.target.closest("input, dialog") || $("keys-view").hidden) return;
    event.preventDefault();
    $("pattern").focus();
  });

  return {
    open({ database, key }) {
      selected = unrevealed = key;
      if (levels?.database !== database) {
        levels = new Levels(database, prefixes, show);
        startSearch();
      }
      if (key !== null) levels.reveal(key);
      levels.load();
      openKey(database, key);
      // A narrow screen shows only one of the two panes, and the focus must follow.
      const focused = document.activeElement;
      $("keys-view").classList.toggle("has-key", key !== null);
      if (!focused.checkVisibility()) $(key === null ? "tree" : "key").focus();
    },
    watched() {
      const { key } = route();
      return { tree: true, key: key === null ? null : btoa(key) };
    },
    update(changes) {
      search?.update(changes);
      levels.update(changes);
      updateKey(changes);
    },
  };
}

// Explains which keys a restricted user sees.
function permissionNote({ prefixes, patterns }) {
  if (prefixes[0] === "") return "";
  if (!patterns.length) return "This user may not read any key.";
  const readable = `This user may read ${patterns.map(it => escapeName(atob(it))).join(", ")}.`;
  if (prefixes.length === patterns.length) return readable;
  return `${readable} The tree needs LIST and a pattern like prefix*; open other keys by name.`;
}
