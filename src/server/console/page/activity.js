// The view of this node's hottest keys and slow commands.

import { chosenGroup, read } from "./api.js";
import { $, make, render } from "./dom.js";
import { clock, count, micros } from "./format.js";
import { showName } from "./text.js";
import { empty, gauge, keyLink, sentence, table } from "./widgets.js";

const HOT_KEYS_MAX = 15;

// `HOTKEYS` reports only this many bytes of a name.
const HOT_NAME_BYTES = 128;

function hotTable(keys) {
  if (!keys.length) return empty("No hot keys. The node samples one request in 512.");
  const row = ({ name, database, rate }) => {
    const key = atob(name);
    const link = key.length < HOT_NAME_BYTES ? keyLink(key, database) : [showName(key), "…"];
    return [link, String(database), gauge(count(rate), rate, keys[0].rate)];
  };
  return table(
    ["Key", "Database.position", "Requests/s.gauge"],
    keys.slice(0, HOT_KEYS_MAX).map(row),
  );
}

function slowTable(entries) {
  if (!entries.length) return empty("No command has exceeded slowlog-log-slower-than.");
  const row = entry => [
    make(
      "time",
      { title: new Date(entry.at * 1000).toLocaleString() },
      clock(new Date(entry.at * 1000)),
    ),
    entry.words.map(word => make("span.word", showName(atob(word)))),
    [entry.address, " ", make("span.detail", entry.client)],
    micros(entry.micros),
  ];
  return table(["Time.position", "Command", "Client", "Duration.number"], entries.map(row));
}

async function show(name, build) {
  try {
    const rows = await read(name, { group: chosenGroup() });
    render($(name), rows, () => build(rows));
  } catch (error) {
    render($(name), error.message, () => empty(sentence(error)));
  }
}

const update = () => Promise.all([show("hot", hotTable), show("slow", slowTable)]);

export const activityView = { open: update, update };
