// The status page of the monitoring endpoint: updates the overview every second.

import { $ } from "./dom.js";
import { showMachine } from "./machines.js";
import { markStale, updateOverview } from "./overview.js";

const POLL_MS = 1000;
const TIMEOUT_MS = 2500;

async function load(name) {
  const signal = AbortSignal.timeout(TIMEOUT_MS);
  const response = await fetch("/" + name + location.search, { signal });
  const data = await response.json();
  if (data.machine) showMachine(data.machine);
  if (!response.ok) throw Object.assign(new Error(response.status), { group: data.machine?.group });
  return data;
}

async function poll() {
  try {
    const { node } = await updateOverview(load);
    if (node) document.title = `${$("leader").textContent} · node ${node.id} · kvorum`;
  } catch ({ group }) {
    if (group) markStale(`No member of group ${group} responds on this machine.`);
    else markStale("This node is not responding.");
  }
  setTimeout(poll, POLL_MS);
}

poll();
