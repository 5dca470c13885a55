"""Starts the machines of a store on the loopback interface."""

import contextlib
import json
import os
import random
import socket
import subprocess
import sys
import tempfile
import time
import types
from collections.abc import Iterator, Sequence

from .processes import Node, running

# Below the ports of outgoing connections, which could otherwise take one before its member starts.
PORTS = range(10_000, 30_000)
FORMING_SECONDS_MAX = 120


def free_range(count: int) -> range:
    while True:
        ports = range(first := random.choice(PORTS), first + count)
        with contextlib.suppress(OSError):
            for port in ports:
                socket.create_server(("127.0.0.1", port)).close()
            return ports


def await_settled(program: str, server: Node) -> None:
    command = [program, "machine", "list", "--json", f"--servers=127.0.0.1:{server.port}"]
    deadline = time.monotonic() + FORMING_SECONDS_MAX
    while True:
        listed = subprocess.run(command, capture_output=True, text=True)
        if listed.stdout and json.loads(listed.stdout).get("settled"):
            return
        if time.monotonic() > deadline:
            sys.exit(f"the store has not settled: {listed.stdout}{listed.stderr}")
        time.sleep(0.25)


@contextlib.contextmanager
def machines(
    program: str,
    groups: int,
    count: int = 1,
    http_ports: Sequence[int] = (),
    wrapper: Sequence[str] = (),
) -> Iterator[list[Node]]:
    """Yields the machines once the slots are divided, or ordinary nodes for one group."""
    ports = free_range(2 * count * groups)[:: 2 * groups]
    flags = [f"--member={n}=127.0.0.1:{p}/127.0.0.1:{p + groups}" for n, p in enumerate(ports, 1)]

    def command(index: int, data: str) -> list[str]:
        own = [f"--http-listen=127.0.0.1:{port}" for port in http_ports[index : index + 1]]
        return [*wrapper, program, *flags, *own, f"--id={index + 1}", f"--data={data}/{index}"]

    with tempfile.NamedTemporaryFile(buffering=0) as secret:
        secret.write(os.urandom(32).hex().encode())
        if groups > 1:
            flags += [f"--groups={groups}", f"--machine-secret-file={secret.name}"]
        with running(ports, command) as servers:
            if groups > 1:
                await_settled(program, servers[0])
            yield servers
            # The members must exit before their directories are deleted.
            for process, _ in servers:
                process.terminate()
            for process, _ in servers:
                process.wait()


def processes_of(servers: list[Node]) -> list[Node]:
    """Returns the servers and their child processes, of which only the id is known."""
    parents = ",".join(str(server.process.pid) for server in servers)
    children = subprocess.run(["pgrep", "-P", parents], capture_output=True).stdout.split()
    return servers + [Node(types.SimpleNamespace(pid=int(pid)), None) for pid in children]
