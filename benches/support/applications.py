"""Runs a Node.js application on kvorum and on Redis, each with one node and with three."""

import contextlib
import os
import statistics
import subprocess
from collections.abc import Iterator

from .chart import print_row
from .processes import Connection, Node, cpu_seconds, kvorum, name_of, redis

ROUNDS = int(os.environ.get("ROUNDS", "3"))

# Defines `connection`, `count`, `rate` and `concurrently` for the application.
PRELUDE = """
const Redis = require("ioredis");
const [port, count, waits] = process.argv.slice(1).map(Number);

// Completes a write once a majority has synced it, as kvorum does. WAITAOF blocks the connection,
// so the writes of one iteration of the event loop share one.
class WaitingRedis extends Redis {
  /** @param {Redis.Command} command @param {unknown} stream */
  sendCommand(command, stream) {
    const reply = super.sendCommand(command, stream);
    if (!["eval", "evalsha", "set", "expire"].includes(command.name)) return reply;
    this.synced ??= new Promise(setImmediate).then(async () => {
      this.synced = null;
      // A replica that receives a write together with the request for an acknowledgement replies
      // before it syncs, and again only a second later. WAIT makes WAITAOF send a second request.
      this.call("WAIT", 1, 30000);
      const [local, replicas] = await this.call("WAITAOF", 1, 1, 30000);
      if (!local || !replicas) throw new Error("WAITAOF timed out");
    });
    return Promise.all([reply, this.synced]).then(([result]) => result);
  }
}
const options = { host: "127.0.0.1", port, maxRetriesPerRequest: null };
const connection = new (waits ? WaitingRedis : Redis)(options);

/** Prints the operations per second. @param {() => Promise<unknown>} run */
async function rate(run) {
  await connection.ping();
  const start = performance.now();
  await run();
  console.log((count * 1000) / (performance.now() - start));
}

/** Runs `count` operations, 50 at a time. @param {(number: number) => Promise<unknown>} run */
function concurrently(run) {
  let started = 0;
  const work = async () => { while (started < count) await run(started++); };
  return Promise.all(Array.from({ length: 50 }, work));
}
"""


@contextlib.contextmanager
def replicated_redis(program: str) -> Iterator[list[Node]]:
    with redis(program, ["--repl-diskless-sync-delay", "0"]) as [primary]:
        follow = ["--replicaof", "127.0.0.1", str(primary.port)]
        with redis(program, follow) as [one], redis(program, follow) as [other]:
            yield [primary, one, other]


def measure(application: str, count: int, nodes: list[Node], waits: bool) -> list[float]:
    """Returns the rates that the application prints, and the CPU microseconds per operation."""
    Connection(nodes[0].port).call("FLUSHALL")
    before, arguments = cpu_seconds(nodes), map(str, (nodes[0].port, count, int(waits)))
    rates = subprocess.check_output(["node", "-e", PRELUDE + application, *arguments])
    return [*map(float, rates.split()), (cpu_seconds(nodes) - before) * 1e6 / count]


def compare(application: str, count: int, columns: list[str], programs: list[str]) -> None:
    """Prints the medians of alternating runs. The first program is kvorum."""
    own, *peers = programs
    servers = {"kvorum, one node": kvorum(own), "kvorum, three nodes": kvorum(own, 3)}
    for peer in peers:
        servers[name_of(peer)] = redis(peer)
        servers[f"{name_of(peer)}, two replicas and WAITAOF"] = replicated_redis(peer)
    with contextlib.ExitStack() as stack:
        nodes = {name: stack.enter_context(server) for name, server in servers.items()}
        rounds = [
            {name: measure(application, count, nodes[name], "WAITAOF" in name) for name in nodes}
            for _ in range(ROUNDS)
        ]
    print_row("server", *columns)
    for name in servers:
        samples = zip(*(results[name] for results in rounds), strict=True)
        print_row(name, *(f"{statistics.median(it):,.0f}" for it in samples))
