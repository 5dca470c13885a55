// The view of locks and leases. No watch reports a queue or a renewal, so each poll reads the
// lists.

import { chosenGroup, read } from "./api.js";
import { $, make, render } from "./dom.js";
import { showPreview } from "./text.js";
import {
  andMore,
  button,
  duration,
  empty,
  gauge,
  keyLink,
  missingNote,
  number,
  sentence,
  table,
} from "./widgets.js";

const timeLeft = lease =>
  gauge(`${duration(lease.left_ms)} of ${duration(lease.ttl_ms)}`, lease.left_ms, lease.ttl_ms);

function client({ value, id, user }) {
  const bytes = atob(value);
  const detail = make("span.detail", user && `${user}, `, `lease ${id}`);
  return make("div.client", showPreview({ bytes, length: bytes.length }), " ", detail);
}

function lockRow({ name, holder, waiters, waiting }, database) {
  const queue = make(
    "ol",
    waiters.map(waiter => make("li", client(waiter))),
  );
  return [
    keyLink(atob(name), database),
    holder ? client(holder) : make("span.detail", "none: the key exists without a lock"),
    holder && String(holder.token),
    holder && timeLeft(holder),
    waiting ? [queue, andMore(waiting - waiters.length)] : make("span.detail", "none"),
  ];
}

function leaseRow(lease) {
  const link = ({ name, database }) =>
    make(
      "div",
      keyLink(atob(name), database),
      database > 0 && make("span.detail", ` db ${database}`),
    );
  const shown = lease.some_keys.length;
  const keys = shown
    ? [lease.some_keys.map(link), andMore(lease.keys - shown)]
    : make("span.detail", lease.keys ? number(lease.keys) : "none");
  return [String(lease.id), lease.user, timeLeft(lease), keys];
}

// A table that is read page by page. `name` is both its request and its element.
class List {
  constructor(name, columns, row) {
    Object.assign(this, { name, columns, row });
  }

  // Shows the page after the last of `starts`.
  async show(database, starts = this.starts) {
    Object.assign(this, { database, starts });
    const group = this.name === "leases" ? chosenGroup() : undefined;
    const request = { database, group, after: starts.at(-1) };
    const page = await read(this.name, request).catch(error => ({ error: sentence(error) }));
    if (starts !== this.starts) return;
    render($(this.name), [page, starts, database], () => {
      const turn = (label, starts) => button(label, () => this.show(database, starts));
      const pager = make(
        "div.buttons.pager",
        starts.length > 1 && turn("Previous", starts.slice(0, -1)),
        page.rows && page.after !== null && turn("Next", [...starts, page.after]),
      );
      const alert = page.missing && make("p.alert", missingNote(page));
      if (!page.rows?.length) {
        return [alert, empty(page.error ?? `No ${this.name} to show.`), pager];
      }
      return [
        alert,
        table(
          this.columns,
          page.rows.map(row => this.row(row, database)),
        ),
        pager,
      ];
    });
  }
}

const lists = [
  new List("locks", ["Lock", "Holder", "Token.position", "Time left.gauge", "Waiters"], lockRow),
  new List("leases", ["Lease.position", "User", "Time left.gauge", "Keys"], leaseRow),
];

export const locksView = {
  open: ({ database }) => lists.forEach(list => list.show(database, [null])),
  update: () => Promise.all(lists.map(list => list.show(list.database))),
};
