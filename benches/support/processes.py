"""Starts servers on free ports of the loopback interface, for the benchmarks in Python."""

import collections
import contextlib
import os
import re
import socket
import subprocess
import sys
import tempfile
import time

END = "end of the pipeline"

Node = collections.namedtuple("Node", "process port")


def bulk(word: str) -> bytes:
    # Latin-1 maps each character to one byte, so a word can hold binary data.
    return f"${len(word)}\r\n{word}\r\n".encode("latin-1")


def encode(words):
    return b"*%d\r\n" % len(words) + b"".join(map(bulk, words))


class Connection:
    """A RESP2 connection. An error reply is returned like a simple string, with its `-`."""

    def __init__(self, port):
        self.socket = socket.create_connection(("127.0.0.1", port))
        self.socket.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        self.replies = self.socket.makefile("rb")

    def send(self, *words):
        self.socket.sendall(encode(words))

    def receive(self):
        line = self.replies.readline().decode().rstrip()
        if line[0] not in "$*" or line[1:] == "-1":
            return line
        if line[0] == "*":
            return [self.receive() for _ in range(int(line[1:]))]
        return self.replies.read(int(line[1:]) + 2)[:-2].decode("latin-1")

    def call(self, *words):
        self.send(*words)
        return self.receive()


class Failed(Exception):
    """A request did not do the work that it is meant to measure."""


def exchange(connection: Connection, commands: bytes) -> None:
    """Sends a pipeline, and searches the replies for errors, which is faster than parsing them."""
    connection.socket.sendall(commands + encode(["ECHO", END]))
    replies = bytearray(b"\r\n")
    while not replies.endswith(f"{END}\r\n".encode()):
        if not (received := connection.socket.recv(1 << 18)):
            raise ConnectionError("the server closed the connection")
        replies += received
    if error := re.search(rb"\r\n-([A-Z]{3}[^\r]*)", replies):
        raise Failed(error[1].decode())


def name_of(program):
    version = subprocess.run([program, "--version"], capture_output=True, text=True).stdout
    found = re.match(r"(\w+) server v=(\d+\.\d+)", version)
    return " ".join(found.groups()) if found else "kvorum"


def free_ports(count):
    with contextlib.ExitStack() as stack:
        sockets = [stack.enter_context(socket.create_server(("127.0.0.1", 0))) for _ in range(count)]
        return [it.getsockname()[1] for it in sockets]


def role(node):
    if node.process.poll() is not None:
        sys.exit(f"{node.process.args[0]} exited with status {node.process.returncode}")
    with contextlib.suppress(OSError):
        reply = Connection(node.port).call("ROLE")
        return reply[0] if reply[0] == "master" or "connected" in reply else None


@contextlib.contextmanager
def running(ports, command):
    """Runs `command(index, data)` for each port, and yields the nodes, with the leader first."""
    with tempfile.TemporaryDirectory() as data, contextlib.ExitStack() as stack:
        nodes = []
        for index, port in enumerate(ports):
            process = subprocess.Popen(command(index, data), stdout=subprocess.DEVNULL, stderr=subprocess.DEVNULL)
            stack.enter_context(process)
            stack.callback(process.kill)
            nodes.append(Node(process, port))
        while not all(map(role, nodes)):
            time.sleep(0.05)
        yield sorted(nodes, key=lambda node: role(node) != "master")


def kvorum(program, count=1, flags=(), wrapper=()):
    ports = free_ports(2 * count)
    members = [f"--member={n + 1}=127.0.0.1:{ports[n]}/127.0.0.1:{ports[count + n]}" for n in range(count)]
    serve = [*wrapper, program, "serve", *members, *flags]
    return running(ports[:count], lambda n, data: [*serve, f"--id={n + 1}", f"--data={data}/{n}"])


def redis(program, options=()):
    """Runs a Redis-compatible server that syncs every write."""
    [port] = free_ports(1)
    flags = f"--port {port} --bind 127.0.0.1 --appendonly yes --appendfsync always".split()
    flags += ["--auto-aof-rewrite-percentage", "0", "--save", ""]
    return running([port], lambda _, data: [program, *flags, *options, "--dir", data])


def cpu_seconds(nodes):
    # The clock id that clock_getcpuclockid(3) returns. /proc counts only in steps of 10 ms.
    return sum(time.clock_gettime(~node.process.pid << 3 | 2) for node in nodes)


def resident_bytes(node):
    """Returns the resident memory without mapped files."""
    with open(f"/proc/{node.process.pid}/status") as status:
        return next(int(line.split()[1]) * 1024 for line in status if line.startswith("RssAnon"))


def benchmark(nodes, port, workload, requests=200_000, keys=100_000, pipeline=16):
    """Returns the requests per second of redis-benchmark, and the nodes' CPU microseconds per request."""
    flags = f"-p {port} -n {requests} -c 50 -P {pipeline} -r {keys} --csv {workload}".split()
    before = cpu_seconds(nodes)
    report = subprocess.run(["redis-benchmark", *flags], capture_output=True, check=True, text=True)
    rate = float(report.stdout.splitlines()[-1].split(",")[1].strip('"'))
    return rate, (cpu_seconds(nodes) - before) * 1e6 / requests


def load(port, commands):
    """Sends commands, whose words are separated by spaces, in one pipeline."""
    stream = b"".join(encode(command.split()) for command in commands)
    subprocess.run(["redis-cli", "-p", str(port), "--pipe"], input=stream, capture_output=True, check=True)
