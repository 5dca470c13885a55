"""Starts three servers with Consul's API, of kvorum or of Consul, and sends them requests."""

import contextlib
import json
import pathlib
import socket
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from http.client import HTTPResponse
from typing import NamedTuple

from .processes import Failed, Node, free_ports, running

THREADS = 48


class Cluster(NamedTuple):
    """The nodes with their HTTP ports, and the leader's DNS port."""

    nodes: list[Node]
    leader: Node
    dns_port: int


class Reply(NamedTuple):
    consul_index: int
    body: bytes


class Link(socket.socket):
    """An HTTP connection. Paths omit `/v1/`."""

    def __init__(self, node: Node) -> None:
        super().__init__()
        self.settimeout(30)
        self.connect(("127.0.0.1", node.port))

    def begin(self, method: str, path: str, body: object = None) -> None:
        text = "" if body is None else json.dumps(body)
        head = f"{method} /v1/{path} HTTP/1.1\r\nHost: 127.0.0.1\r\nContent-Length: {len(text)}"
        self.sendall(f"{head}\r\n\r\n{text}".encode())

    def reply(self) -> Reply:
        with HTTPResponse(self) as response:
            response.begin()
            if response.status != 200:
                raise Failed(f"a request returned {response.status} {response.read()!r}")
            return Reply(int(response.getheader("X-Consul-Index", 0)), response.read())

    def call(self, method: str, path: str, body: object = None) -> Reply:
        self.begin(method, path, body)
        return self.reply()


def in_parallel(cluster: Cluster, count: int, send: Callable[[Link, int], object]) -> None:
    """Calls `send` for each number below `count`. The node is the number modulo 3."""

    def work(first: int) -> None:
        with Link(cluster.nodes[first % 3]) as link:
            for number in range(first, count, THREADS):
                send(link, number)

    with ThreadPoolExecutor(THREADS) as pool:
        list(pool.map(work, range(THREADS)))


@contextlib.contextmanager
def kvorum_cluster(program: str, instances: list[object]) -> Iterator[Cluster]:
    ports = free_ports(12)
    client, peer, http, dns = (ports[at::4] for at in range(4))
    flags = [f"--member={n + 1}=127.0.0.1:{client[n]}/127.0.0.1:{peer[n]}" for n in range(3)]
    # Busy polling would count the generator's pauses as CPU time.
    flags += ["--busy-poll-us=0"]

    def command(n: int, data: str) -> list[str]:
        listen = [f"--consul-listen=127.0.0.1:{http[n]}", f"--dns-listen=127.0.0.1:{dns[n]}"]
        return [program, "serve", f"--id={n + 1}", f"--data={data}/{n}", *listen, *flags]

    def register(link: Link, number: int) -> None:
        link.call("PUT", "agent/service/register", instances[number])

    with running(client, command) as started:
        nodes = [Node(it.process, http[client.index(it.port)]) for it in started]
        cluster = Cluster(nodes, nodes[0], dns[client.index(started[0].port)])
        in_parallel(cluster, len(instances), register)
        yield cluster


def leader_port(node: Node) -> int:
    """Waits until all three Consul servers are in the catalog, and returns the leader's port."""
    while node.process.poll() is None:
        with contextlib.suppress(OSError, Failed), Link(node) as link:
            if len(json.loads(link.call("GET", "catalog/service/consul").body)) == 3:
                return int(json.loads(link.call("GET", "status/leader").body).split(":")[1])
        time.sleep(0.1)
    sys.exit(f"consul exited with status {node.process.returncode}")


@contextlib.contextmanager
def consul_cluster(program: str, instances: list[object]) -> Iterator[Cluster]:
    ports = free_ports(12)
    server, serf, http, dns = (ports[at::4] for at in range(4))
    with tempfile.TemporaryDirectory() as data, contextlib.ExitStack() as stack:
        nodes = []
        for n in range(3):
            own = {"server": server[n], "serf_lan": serf[n], "http": http[n], "dns": dns[n]}
            settings = {
                "server": True,
                "bootstrap_expect": 3,
                "node_name": f"n{n}",
                "data_dir": f"{data}/{n}",
                "bind_addr": "127.0.0.1",
                "client_addr": "127.0.0.1",
                "ports": own | {"serf_wan": -1},
                "retry_join": [f"127.0.0.1:{port}" for port in serf if port != serf[n]],
                "retry_interval": "1s",
                "limits": {"http_max_conns_per_client": 100_000},
                "disable_update_check": True,
                "log_level": "err",
                # Registering thousands through the API would take minutes.
                "services": instances[n::3],
            }
            file = pathlib.Path(data, f"{n}.json")
            file.write_text(json.dumps(settings))
            command = [program, "agent", f"-config-file={file}"]
            process = subprocess.Popen(
                command, stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL
            )
            stack.enter_context(process)
            stack.callback(process.kill)
            nodes.append(Node(process, http[n]))
        *_, leader = (server.index(leader_port(node)) for node in nodes)
        yield Cluster(nodes, nodes[leader], dns[leader])
