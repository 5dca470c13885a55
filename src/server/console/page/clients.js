// The view of a node's client connections.

import { call, chosenGroup } from "./api.js";
import { encode } from "./bytes.js";
import { confirm } from "./confirm.js";
import { $, make } from "./dom.js";
import { filterInput } from "./editor.js";
import { Panel } from "./panel.js";
import { showName } from "./text.js";
import { button, duration, empty, number, plural, table } from "./widgets.js";

/**
 * @typedef {Record<"id" | "address" | "node" | "name" | "user" | "command" | "library", string>
 *   & {database: number, age_s: number, idle_s: number, is_own: boolean,
 *   other_node: number | null}} Client
 */

// A list of many clients is costly for the node, so it is read on every this many polls.
const LIST_POLLS = 5;

const COLUMNS = [
  "Address",
  "Connected to",
  "Name",
  "User",
  "Database.position",
  "Command",
  "Age.number",
  "Idle.number",
  "Actions.actions",
];

/** @param {string} text */
const showText = text => text && showName(encode(text));

/** @param {Client} client */
async function disconnect({ id, address, name }) {
  const request = { group: chosenGroup(), id, address };
  const content = [
    make("p.subject", showText(`${address} ${name}`.trim())),
    make("p", "The node closes this connection. Most client libraries reconnect at once."),
  ];
  await confirm("Disconnect client", content, "Disconnect", () => call("disconnect", request));
  await panel.update();
}

/** @param {Client} client */
function action(client) {
  if (client.is_own) return make("span.badge", "this session");
  if (!client.other_node) return button("Disconnect", () => disconnect(client), "quiet");
  const title = `Open that node's console, or send it CLIENT KILL ID ${client.id}`;
  return make("span.detail", { title }, `disconnect on node ${client.other_node}`);
}

/** @param {Client} client */
const row = client => [
  showText(client.address),
  showText(client.node),
  [showText(client.name), " ", make("span.detail", showText(client.library))],
  showText(client.user),
  client.database,
  showText(client.command),
  duration(client.age_s * 1000),
  duration(client.idle_s * 1000),
  action(client),
];

/** @param {{rows: Client[], total: number, more: boolean}} page */
function clientTable({ rows, total, more }) {
  if (!rows.length) return empty("No client matches the filter.");
  const rest = more && `. The first ${number(rows.length)} are shown; filter to find the others.`;
  return [make("p.summary", plural(total, "client"), rest), table(COLUMNS, rows.map(row))];
}

const panel = new Panel("clients", clientTable);
const filter = filterInput("Filter by name, address or user", open);
$("clients")?.append(filter, panel.element);

function open() {
  panel.open({ group: chosenGroup(), filter: filter.value.trim() });
}

let polls = 0;

export const clientsView = { open, update: () => ++polls % LIST_POLLS === 0 && panel.update() };
