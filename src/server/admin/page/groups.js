// The groups of a sharded store, and the moves that this node has a record of.

import { $, make, render } from "./dom.js";
import { bytes, count, span } from "./format.js";

function groupRow(group, own) {
  return make(
    "tr",
    make("td.id", `Group ${group.number}${group.number === own ? " (this group)" : ""}`),
    make("td", `${group.slots} slots`),
    make("td.address", group.leader ?? "unknown"),
    make("td.address", group.ranges),
  );
}

function moveItem({ number, source, target, slots, phase, age, progress }) {
  const parts = [`Move ${number}: ${slots} slots from group ${source} to group ${target}`];
  if (phase) parts.push(`${phase}, ${span(age)}`);
  if (progress) {
    parts.push(`${progress.percent} %, ${bytes(progress.sent)} sent`);
    parts.push(`${count(progress.backlog)} changed keys to resend`);
    if (progress.waits_for) parts.push(`waiting: ${progress.waits_for}`);
  }
  return make("li", parts.join(" · "));
}

// `shards` is undefined if the cluster is not sharded.
export function showGroups(shards) {
  $("sharded").hidden = !shards;
  if (!shards) return;
  const { groups, group: own, moves, waiting } = shards;
  render($("groups"), groups, () => groups.map(group => groupRow(group, own)));
  render($("moves"), [moves, waiting], () => [
    ...moves.map(moveItem),
    waiting > 0 && make("li", `Moves that have not started: ${waiting}`),
  ]);
}
