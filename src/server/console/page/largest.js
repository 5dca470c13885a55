// The view of the largest keys: a scan that the user starts, and that ends on request or when the
// database changes.

import { call } from "./api.js";
import { literalPattern, unescape } from "./bytes.js";
import { $, put, render } from "./dom.js";
import { bytes } from "./format.js";
import { badge, gauge, keyLink, missingNote, plural, sentence, table } from "./widgets.js";

const KEYS_MAX = 30;

// The state of the last scan.
let scan = {};

function show() {
  const { database, keys = [], scanned, size, isRunning, isDone, error } = scan;
  let status = "Scans the keys in small slices, so other clients are not delayed.";
  if (error) status = sentence(error);
  else if (scan.keys) {
    const done = scan.missing ? "Scanned" : "Scanned all";
    const verb = isRunning ? "Scanning:" : isDone ? done : "Stopped after";
    status = `${verb} ${plural(scanned, "key")}, ${bytes(size)}`;
    if (scan.missing) status += `. ${scan.missing}`;
  }
  put($("largest-status"), status);
  put($("largest-run"), isRunning ? "Stop" : "Scan");
  const row = key => [
    keyLink(atob(key.name), database),
    badge(key.type),
    gauge(bytes(key.size), key.size, keys[0].size),
  ];
  render(
    $("largest"),
    [database, keys],
    () => keys.length > 0 && table(["Key", "Type.position", "Size.gauge"], keys.map(row)),
  );
}

async function run() {
  const own = (scan = { database: scan.database, keys: [], scanned: 0, size: 0, isRunning: true });
  try {
    const pattern = btoa(literalPattern(unescape($("largest-prefix").value)) + "*");
    for (let after = null; own.isRunning && !own.isDone;) {
      show();
      const slice = await call("largest", { database: own.database, pattern, after });
      own.keys = [...own.keys, ...slice.keys].sort((a, b) => b.size - a.size).slice(0, KEYS_MAX);
      own.scanned += slice.scanned;
      own.missing ||= missingNote(slice);
      own.size += slice.size;
      [after, own.isDone] = [slice.after, slice.after === null];
    }
  } catch (error) {
    own.error = error;
  }
  own.isRunning = false;
  show();
}

$("largest-form").onsubmit = event => {
  event.preventDefault();
  if (!scan.isRunning) return run();
  scan.isRunning = false;
  show();
};

export const largestView = {
  open({ database }) {
    if (database !== scan.database) {
      scan.isRunning = false;
      scan = { database };
    }
    show();
  },
  update() {},
};
