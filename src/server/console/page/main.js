// Starts the console, switches between its views, and polls for changes.
//
// A view has `open(route)` and `update(changes)`, and optionally `watched()`, which returns the
// keys to watch. `changes` lists the changed keys, or is null if any key may have changed.

import { activityView } from "./activity.js";
import { call, isTemporary } from "./api.js";
import { channelsView } from "./channels.js";
import { clientsView } from "./clients.js";
import { commandView } from "./command.js";
import { $, make, put, render } from "./dom.js";
import { etcdView } from "./etcd.js";
import { bytes, count } from "./format.js";
import { indexesView } from "./indexes.js";
import { keysView } from "./keys.js";
import { largestView } from "./largest.js";
import { locksView } from "./locks.js";
import { logOut, openSession } from "./login.js";
import { markStale, updateOverview } from "./overview.js";
import { DATABASES, go, href, route } from "./route.js";
import { servicesView } from "./services.js";
import { missingNote, sentence, showError } from "./widgets.js";

const POLL_MS = 1000;

// The groups and the key counts of the databases are read on every this many polls.
const COUNT_POLLS = 5;

const session = await openSession();

/**
 * Links to the machine's status page, because the console has only the status of group 1.
 * @param {{node: {machine?: {http: string | null}} | null}} status
 */
function linkMachine({ node }) {
  if (!node?.machine) return;
  const address = node.machine.http?.replace(/^(0\.0\.0\.0|\[::\])/, location.hostname);
  const page = address
    ? make("a", { href: `http://${address}/` }, "status page")
    : "status page (--http-listen)";
  render($("machine"), [address], () =>
    make("p.note", "The ", page, " shows the machines and the details of each group."),
  );
}

const clusterView = {
  open: () => clusterView.update(),
  update: () => updateOverview(call).then(linkMachine, error => markStale(sentence(error))),
};
const views = new Map([
  ["keys", keysView(session)],
  ["command", commandView(session)],
  ["clients", clientsView],
  ["channels", channelsView],
  ["locks", locksView],
  ["largest", largestView],
  ["activity", activityView],
  ["cluster", clusterView],
]);
if (session.indexes) views.set("indexes", indexesView);
if (session.etcd) views.set("etcd", etcdView);
if (session.services) views.set("services", servicesView);
let view;

const isDenied = database => session.databases.length > 0 && !session.databases.includes(database);

function openView() {
  if (isDenied(route().database)) {
    history.replaceState(null, "", href({ view: route().view, database: session.databases[0] }));
  }
  const target = route();
  view = views.get(target.view) ?? views.get("keys");
  for (const link of document.querySelectorAll("nav a")) {
    const isOpen = views.get(link.dataset.view) === view;
    link.hidden = !views.has(link.dataset.view);
    link.href = href({ view: link.dataset.view });
    link.ariaCurrent = isOpen ? "page" : null;
    $(`${link.dataset.view}-view`).hidden = !isOpen;
    if (isOpen) document.title = `${link.textContent} · kvorum console`;
  }
  $("database").value = target.database;
  document.querySelector("main:not([hidden]) .by-group")?.append($("group"));
  view.open(target);
}

// Fills the selector of the views that show one group of a sharded store.
async function listGroups() {
  const { own, groups } = await call("groups");
  const chosen = $("group").value;
  const option = value =>
    make("option", { value }, `group ${value}`, value === own && " (this node)");
  $("group").hidden = groups.length < 2;
  render($("group"), groups, () => groups.length > 1 && groups.map(option));
  if (!$("group").hidden) $("group").value = groups.includes(+chosen) ? chosen : own;
}

async function countKeys() {
  const [counts, { used, max }] = [await call("databases"), await call("database-sizes")];
  for (const option of $("database").options) {
    const keys = counts?.[option.value];
    const [size, limit] = [used?.[option.value], max?.[option.value]];
    const parts = [
      `db ${option.value}`,
      keys && `${count(keys)} ${keys === 1 ? "key" : "keys"}`,
      limit ? `${bytes(size)} of ${bytes(limit)}` : size && bytes(size),
    ];
    put(option, parts.filter(Boolean).join(" · "));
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
      // Without a leader, watches stay silent, and reads would delay the views that need none.
      // The cursor stays, so that the view is reloaded once there is a leader.
      if (!isHidden && !reply.has_leader) {
        if ([clusterView, clientsView, activityView].includes(view)) await view.update(null);
        throw Object.assign(new Error("this node has no leader"), { status: 503 });
      }
      cursor = reply.cursor;
      showLive(reply.live ? "on" : "off", reply.live ? "live" : "not live");
      showError($("trouble"), missingNote(reply));
      if (!isHidden && polled === view && database === route().database) {
        await view.update(reply.keys?.map(({ key, type }) => ({ key: atob(key), type })) ?? null);
      }
      if (polls % COUNT_POLLS === 0) await listGroups().then(countKeys);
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
  $("database").append(make("option", { value, disabled: isDenied(value) }, `db ${value}`));
}
$("database").onchange = () => go({ view: route().view, database: $("database").value });
$("group").onchange = () => view.open(route());
put($("user"), session.user);
put($("logout"), session.needs_password ? "Log out" : "Switch user");
$("logout").onclick = logOut;
addEventListener("hashchange", openView);
openView();
poll();
