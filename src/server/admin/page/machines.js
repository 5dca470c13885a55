// The machines of a store, and links to the groups on this machine.

import { $, make, render } from "./dom.js";

/**
 * @typedef {object} Host
 * @property {number} id
 * @property {string} address
 * @property {string | null} zone
 * @property {string} state
 * @property {number[]} groups
 * @property {boolean | null} reachable
 * @property {string | null} page
 *
 * @typedef {object} Machine
 * @property {number} id
 * @property {number} group The group that the page shows.
 * @property {{group: number, running: boolean}[]} members
 * @property {Host[]} machines
 * @property {string | null} problem
 */

/**
 * @param {Host} host
 * @param {number} own
 */
function row({ id, address, zone, state, groups, reachable, page }, own) {
  const name = `Machine ${id}${id === own ? " (this machine)" : ""}`;
  return make(
    "tr",
    make("td.id", page && id !== own ? make("a", { href: page }, name) : name),
    reachable === false ? make("td.unreachable", `${state}, unreachable`) : make("td", state),
    make("td.address", address, zone && ` in zone ${zone}`),
    make("td.address", groups.join(", ")),
  );
}

/** @param {Machine} machine */
export function showMachine(machine) {
  const { id, members, machines, problem } = machine;
  const links = members.map(({ group, running }) =>
    make(
      running ? "a" : "a.unreachable",
      { href: `/?group=${group}`, "aria-current": group === machine.group && "page" },
      `Group ${group}${running ? "" : " (down)"}`,
    ),
  );
  render($("machine"), machine, () => [
    make("nav", `Machine ${id}:`, links),
    problem && make("p.unreachable", problem),
  ]);
  $("placed")?.toggleAttribute("hidden", !machines.length);
  render($("machines"), machines, () => machines.map(host => row(host, id)));
}
