// Starts the console, switches between its views, and polls for changes.
//
// A view has `open(route)` and `update(changes)`, and optionally `watched()`, which returns the
// keys to watch. `changes` lists the changed keys, or is null if any key may have changed.

import { activityView } from "./activity.js";
import { call, isTemporary } from "./api.js";
import { $, make, put } from "./dom.js";
import { count } from "./format.js";
import { keysView } from "./keys.js";
import { largestView } from "./largest.js";
import { locksView } from "./locks.js";
import { logOut, openSession } from "./login.js";
import { markStale, updateOverview } from "./overview.js";
import { DATABASES, go, href, route } from "./route.js";
import { sentence, showError } from "./widgets.js";

const POLL_MS = 1000;

// The key counts of the databases are read on every this many polls.
const COUNT_POLLS = 5;

const session = await openSession();

const clusterView = {
  open: () => clusterView.update(),
  update: () => updateOverview(call).catch(error => markStale(sentence(error))),
};
const views = new Map([
  ["keys", keysView(session)],
  ["locks", locksView],
  ["largest", largestView],
  ["activity", activityView],
  ["cluster", clusterView],
]);
let view;

function openView() {
  const target = route();
  view = views.get(target.view) ?? views.get("keys");
  for (const link of document.querySelectorAll("nav a")) {
    const isOpen = views.get(link.dataset.view) === view;
    link.href = href({ view: link.dataset.view });
    link.ariaCurrent = isOpen ? "page" : null;
    $(`${link.dataset.view}-view`).hidden = !isOpen;
    if (isOpen) document.title = `${link.textContent} · kvorum console`;
  }
  $("database").value = target.database;
  view.open(target);
}

async function countKeys() {
  const counts = await call("databases");
  for (const option of $("database").options) {
    const keys = counts?.[option.value];
    const suffix = keys ? ` · ${count(keys)} ${keys === 1 ? "key" : "keys"}` : "";
    put(option, `db ${option.value}${suffix}`);
  }
}

function showLive(state, text) {
  $("live").className = state;
  put($("live"), text);
}

// A hidden page cancels its watches and stops polling, so that its session can expire.
async function poll() {
  for (let polls = 0, cursor = 0; ; polls++) {
    const [polled, isHidden, { database }] = [view, document.hidden, route()];
    try {
      const watched = isHidden ? {} : polled.watched?.();
      const reply = await call("changes", { database, cursor, ...watched });
      cursor = reply.cursor;
      showLive(reply.live ? "on" : "off", reply.live ? "live" : "not live");
      showError($("trouble"), null);
      if (!isHidden && polled === view && database === route().database) {
        await view.update(reply.keys?.map(({ key, type }) => ({ key: atob(key), type })) ?? null);
      }
      if (polls % COUNT_POLLS === 0) await countKeys();
    } catch (error) {
      showLive("off", "not live");
      const advice = isTemporary(error) ? " The page may be out of date." : "";
      showError($("trouble"), sentence(error) + advice);
    }
    await new Promise(resolve => {
      if (isHidden && document.hidden) document.onvisibilitychange = resolve;
      else setTimeout(resolve, POLL_MS);
    });
  }
}

for (let value = 0; value < DATABASES; value++) {
  $("database").append(make("option", { value }, `db ${value}`));
}
$("database").onchange = () => go({ view: route().view, database: $("database").value });
put($("user"), session.user);
put($("logout"), session.needs_password ? "Log out" : "Switch user");
$("logout").onclick = logOut;
addEventListener("hashchange", openView);
openView();
poll();
