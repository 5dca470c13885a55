// The view of Consul's catalog: all services, or the instances of one with their checks.

import { decode, encode } from "./bytes.js";
import { $, make } from "./dom.js";
import { filterInput } from "./editor.js";
import { Panel } from "./panel.js";
import { href, route } from "./route.js";
import { showName } from "./text.js";
import { andMore, badge, duration, empty, number, plural, table } from "./widgets.js";

/**
 * @template T
 * @typedef {{some: T[], total: number}} Some
 */

/**
 * @typedef {{name: string, counts: number[], tags: Some<string>}} Service
 * @typedef {Record<"name" | "status" | "output", string>
 *   & {kind: string | null, period_ms: number}} Check
 * @typedef {Record<"id" | "node" | "address" | "status", string>
 *   & {port: number, tags: Some<string>, checks: Some<Check>}} Instance
 */

// The node encodes the whole catalog for each page, so one poll is skipped for this many bytes.
const BYTES_PER_POLL = 500_000;

const STATUSES = ["critical", "warning", "passing"];

let [polls, skippedPolls] = [0, 0];

/** @param {string} text */
const showText = text => showName(encode(text));

/** @param {Some<string>} tags */
const showTags = ({ some, total }) => [
  some.map(tag => [make("span.badge.tag", showText(tag)), " "]),
  andMore(total - some.length),
];

/** @param {Service} service */
const serviceRow = ({ name, counts, tags }) => [
  make("a", { href: href({ view: "services", key: encode(name) }) }, showText(name)),
  STATUSES.map(
    (status, at) =>
      counts[at] > 0 && [make(`span.badge.${status}`, `${number(counts[at])} ${status}`), " "],
  ),
  showTags(tags),
];

/** @param {Check} check */
const showCheck = ({ name, status, kind, period_ms, output }) =>
  make(
    "div.health-check",
    [badge(status), " ", make("bdi", name), " "],
    kind && make("span.detail", `${kind}, ${duration(period_ms)}`),
    make("div.detail", output),
  );

/** @param {Instance} instance */
function instanceRow({ id, node, address, port, status, tags, checks }) {
  const host = address.includes(":") ? `[${address}]` : address;
  return [
    [showText(id), make("div", showTags(tags))],
    badge(status),
    [showText(port ? `${host}:${port}` : address), make("div.detail", node)],
    checks.total
      ? [checks.some.map(showCheck), andMore(checks.total - checks.some.length)]
      : make("span.detail", "none: it stays until it is deregistered"),
  ];
}

/** @param {{rows: (Service & Instance)[], total: number, catalog_bytes: number}} page */
function showPage({ rows, total, catalog_bytes }) {
  skippedPolls = Math.floor(catalog_bytes / BYTES_PER_POLL);
  const [noun, columns, row] = route().key
    ? ["instance", ["Instance", "Status.position", "Address", "Checks.checks"], instanceRow]
    : ["service", ["Service.first", "Instances", "Tags"], serviceRow];
  if (!rows.length) return empty(`No ${noun}s to show.`);
  const cells = rows.map(it => row(it));
  return [make("p.summary", plural(total, noun)), table(columns, cells)];
}

const panel = new Panel("services", showPage);
const filter = filterInput("Filter by name, tag, node, address or status", open);
$("services")?.append(filter, panel.element);

function open() {
  const { key } = route();
  const all = make("a", { href: href({ view: "services" }) }, "Services");
  $("services-title")?.replaceChildren(...(key ? [all, " › ", showName(key)] : ["Services"]));
  panel.open({ service: key ? (decode(key) ?? "") : null, filter: filter.value.trim() });
}

export const servicesView = {
  open,
  update: () => ++polls % (skippedPolls + 1) === 0 && panel.update(),
};
