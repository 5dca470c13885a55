// The read-only view of the etcd keyspace.

import { call } from "./api.js";
import { unescape } from "./bytes.js";
import { openViewer } from "./dialog.js";
import { $, make } from "./dom.js";
import { filterInput } from "./editor.js";
import { Panel } from "./panel.js";
import { showName, showValue } from "./text.js";
import { button, empty, number, plural, sentence, showError, table } from "./widgets.js";

/** @typedef {{name: string, version: string, mod_revision: string, lease: string | null}} Key */

const COLUMNS = ["Key", "Version.number", "Revision.number", "Lease.position", "Actions.actions"];

/** @param {string} key In base64. */
async function describe(key) {
  const found = await call("etcd-key", { key });
  if (!found) return empty("This key no longer exists.");
  const [bytes, { length }] = [atob(found.value.bytes), found.value];
  const facts = [
    `Version ${found.version}`,
    `created at revision ${found.create_revision}`,
    `modified at revision ${found.mod_revision}`,
    found.lease ? `lease ${found.lease}` : "no lease",
  ];
  const part = bytes.length < length ? `the first ${number(bytes.length)} of ` : "";
  const title = make("h2", `Value (${part}${plural(length, "byte")})`);
  return [make("p.subject", facts.join(", ")), title, showValue(bytes)];
}

/** @param {string} key In base64. */
async function view(key) {
  const content = make("div", empty("Loading…"));
  openViewer("etcd key", [showName(atob(key), Infinity), content]);
  const parts = await describe(key).catch(error => empty(sentence(error)));
  content.replaceWith(make("div.form", parts));
}

/** @param {{rows: Key[]}} page */
function keyTable({ rows }) {
  const cells = rows.map(({ name, version, mod_revision, lease }) => [
    showName(atob(name)),
    version,
    mod_revision,
    lease ?? make("span.detail", "none"),
    button("View", () => view(name), "quiet"),
  ]);
  return rows.length ? table(COLUMNS, cells) : empty("No keys to show.");
}

const panel = new Panel("etcd-keys", keyTable);
const prefix = filterInput("Prefix, such as /registry/pods/", open);
const alert = make("p.alert", { role: "alert", hidden: "" });
$("etcd")?.append(prefix, alert, panel.element);

function open() {
  try {
    panel.open({ prefix: btoa(unescape(prefix.value)) });
    showError(alert, null);
  } catch (error) {
    panel.open(null);
    showError(alert, error);
  }
}

export const etcdView = { open, update: () => panel.update() };
