// The cluster overview: the node's figures, the members, the warnings and the events.

import { $, make, put, render } from "./dom.js";
import { bytes, clock, count, entries, micros, span } from "./format.js";
import { showGroups } from "./groups.js";
import { HOUR_S, showHistory } from "./plots.js";

let history = { step: 5, columns: [], rows: [] };
let lostAt;

// Updates the overview, and returns the status. `load` fetches "status.json" or "history.json".
export async function updateOverview(load) {
  const status = await load("status.json");
  const { sample } = status;
  const last = history.rows.at(-1)?.[0] ?? 0;
  if (!history.columns.length || (sample && sample[0] - last > 1.5 * history.step)) {
    history = await load("history.json");
    showHistory(history);
  } else if (sample && sample[0] > last) {
    history.rows = [...history.rows, sample].filter(row => row[0] >= sample[0] - HOUR_S);
    showHistory(history);
  }
  showStatus(status);
  if (status.starting) markStale("This node is starting.");
  else if (status.silent)
    markStale(`This node is stuck: its event loop has not responded for ${span(status.silent)}.`);
  else markLive();
  return status;
}

function showEvents(events) {
  const items = events.map(event => {
    const item = make(event.warning ? "li.warning" : "li"),
      at = new Date(event.at * 1000);
    const day =
      at.toDateString() === new Date().toDateString() ? "" : at.toLocaleDateString() + " ";
    const time = make("time", day + clock(at));
    time.dateTime = at.toISOString();
    item.append(time, event.message);
    return item;
  });
  render($("events"), events, () => (items.length ? items.reverse() : [make("li", "None yet")]));
}

function figure(name, value) {
  const box = make("div");
  box.append(make("dt", name), make("dd", value));
  return box;
}

function tieringFigures(tiering, value) {
  const latency = value("cold_read_p99");
  return [
    figure(`Resident (max ${bytes(tiering.resident_max)})`, bytes(tiering.resident)),
    figure("Always resident", tiering.floor ? bytes(tiering.floor) : "–"),
    figure("Cold (on disk)", bytes(tiering.cold)),
    figure("Hit rate", value("reads") || latency ? `${value("hit_percent")}\u202f%` : "–"),
    figure("Cold read p99", latency ? micros(latency) : "–"),
  ];
}

const ROW_FIGURES_MAX = 7;

function showNode(status) {
  const { node, now, disk } = status;
  const { limit } = node;
  const value = name => (now ? (now[history.columns.indexOf(name)] ?? 0) : 0);
  const headline = node.leader === null ? "No leader" : `Node ${node.leader} is the leader`;
  put($("leader"), headline);
  $("leader").className = node.leader === null ? "none" : "";
  const name = `node ${node.id}${node.shards ? ` of group ${node.shards.group}` : ""}`;
  put($("identity"), `This is ${name} · Role: ${node.role} · Term: ${node.term}`);
  showGroups(node.shards);

  // The memory limit applies to keys and sessions. Without a limit, show the total.
  const kinds = node.memory_max ? ["keys", "sessions"] : Object.keys(node.memory);
  const memory = kinds.reduce((sum, kind) => sum + node.memory[kind], 0);
  const subject = node.tiering ? "Data" : "Memory";
  const [label, used, max] = node.machine?.memory_max
    ? [`Machine ${subject.toLowerCase()}`, node.machine.memory, node.machine.memory_max]
    : [subject, memory, node.memory_max];
  const requests = ["reads", "writes", "scripts", "others"].reduce(
    (sum, name) => sum + value(name),
    0,
  );
  const duration = seconds => (seconds === null ? "–" : micros(seconds * 1e6));
  const peer = node.leader === node.id ? "a majority" : "the leader";
  $("figures").replaceChildren(
    figure("Requests/s", count(requests)),
    figure("Write p99", value("writes") ? micros(value("write_p99")) : "–"),
    figure("Read p99", value("reads") ? micros(value("read_p99")) : "–"),
    figure("Log sync", duration(node.sync_time)),
    ...(node.members.length > 1 ? [figure(`Round trip to ${peer}`, duration(node.round_trip))] : []),
    figure("Keys", count(node.keys)),
    figure(max ? `${label} (max ${bytes(max)})` : label, bytes(used)),
    figure(disk ? `Disk free (of ${bytes(disk.all)})` : "Disk free", disk ? bytes(disk.free) : "–"),
    figure(
      limit ? `Nearest limit (${limit.name}, ${bytes(limit.max)})` : "Nearest limit",
      limit ? `${limit.max ? Math.floor((100 * limit.used) / limit.max) : 100}\u202f%` : "–",
    ),
    figure(`Connections (max ${count(node.connections_max)})`, count(node.connections)),
    ...(typeof node.archive_lag === "number"
      ? [figure("Newest restorable point", node.archive_lag ? `${Math.ceil(node.archive_lag)}\u202fs ago` : "Now")]
      : []),
    ...(node.tiering ? tieringFigures(node.tiering, value) : []),
  );
  // The rows have about the same length, so that no figure stands alone.
  const figures = $("figures").childElementCount;
  const rows = Math.ceil(figures / ROW_FIGURES_MAX);
  $("figures").style.setProperty("--columns", Math.ceil(figures / rows));

  const lines = node.members.map(member => {
    const line = make("tr");
    let role = make("td", !member.voter ? "Learner" : node.leader === null ? "Voter" : "Follower"),
      lag = "";
    if (member.id === node.leader) role = make("td.leader", "Leader");
    if (!member.reachable)
      role = make("td.unreachable", `${member.voter ? "Voter" : "Learner"}, unreachable`);
    if (member.copy) {
      lag = member.copy.lag ? `${entries(member.copy.lag)}, ${bytes(member.copy.lag_bytes)}` : "0";
    } else if (member.id === node.id) {
      lag = node.behind ? entries(node.behind) : "0";
    }
    const name = make("td.id");
    if (member.page && member.id !== node.id) {
      const link = make("a", `Node ${member.id}`);
      link.href = member.page;
      name.append(link);
    } else {
      name.append(`Node ${member.id}${member.id === node.id ? " (this node)" : ""}`);
    }
    line.append(name, role, make("td.address", member.address), make("td", lag));
    return line;
  });
  render($("members"), [node.members, node.leader, node.behind], () => lines);
  $("members-note").hidden = node.members.length === 1 || node.leader === node.id;
  put(
    $("members-note"),
    node.leader === null
      ? "The lag of the other members is unknown until a leader is elected."
      : `Only the leader tracks the lag of the other members: see the page of node ${node.leader}.`,
  );
}

function showStatus(status) {
  put($("version"), status.version);
  put($("uptime"), `Uptime: ${span(status.uptime)}`);
  if (status.node) showNode(status);
  showEvents(status.events);
  const warnings = status.warnings.map(warning => {
    const item = make("li");
    item.append(make("strong", warning.what), warning.remedy);
    return item;
  });
  $("warned").hidden = !warnings.length;
  render($("warnings"), status.warnings, () => warnings);
}

export function markStale(what) {
  lostAt ??= new Date();
  $("overview").classList.add("old");
  $("pulse").className = "lost";
  put($("pulse"), "not live");
  $("lost").hidden = false;
  put($("lost-what"), what);
  put($("lost-since"), `The data below is from ${clock(lostAt)}. Retrying every second.`);
}

function markLive() {
  lostAt = undefined;
  $("overview").classList.remove("old");
  $("pulse").className = "live";
  put($("pulse"), "live");
  $("lost").hidden = true;
}
