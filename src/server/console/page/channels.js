// The view of the pub/sub channels that have subscribers.

import { chosenGroup } from "./api.js";
import { encode, literalPattern } from "./bytes.js";
import { $, make } from "./dom.js";
import { filterInput } from "./editor.js";
import { Panel } from "./panel.js";
import { showName } from "./text.js";
import { empty, number, plural, table } from "./widgets.js";

/** @typedef {{name: {bytes: string}, subscribers: number, is_shard: boolean}} Channel */

/** @param {Channel} channel */
const row = ({ name, subscribers, is_shard }) => [
  [showName(atob(name.bytes)), " ", is_shard && make("span.badge", "shard channel")],
  number(subscribers),
];

/** @param {{rows: Channel[], more: boolean, patterns: number}} page */
function channelTable({ rows, more, patterns }) {
  const channels = plural(rows.length, "channel");
  const rest = more && ". Filter to find the other channels.";
  return [
    make("p.summary", `${channels}, and ${plural(patterns, "subscribed pattern")}`, rest),
    rows.length
      ? table(["Channel", "Subscribers.number"], rows.map(row))
      : empty("A channel is listed while it has a subscriber."),
  ];
}

const panel = new Panel("channels", channelTable);
const filter = filterInput("Filter by name", open);
$("channels")?.append(filter, panel.element);

function open() {
  const pattern = btoa(`*${literalPattern(encode(filter.value.trim()))}*`);
  panel.open({ group: chosenGroup(), pattern });
}

export const channelsView = { open, update: () => panel.update() };
