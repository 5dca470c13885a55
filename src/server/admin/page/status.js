// The status page of the monitoring endpoint: updates the overview every second.

import { $ } from "./dom.js";
import { markStale, updateOverview } from "./overview.js";

const POLL_MS = 1000;
const TIMEOUT_MS = 2500;

async function load(name) {
  const response = await fetch("/" + name, { signal: AbortSignal.timeout(TIMEOUT_MS) });
  if (!response.ok) throw new Error(response.status);
  return response.json();
}

async function poll() {
  try {
    const { node } = await updateOverview(load);
    if (node) document.title = `${$("leader").textContent} · node ${node.id} · kvorum`;
  } catch {
    markStale("This node is not responding.");
  }
  setTimeout(poll, POLL_MS);
}

poll();
