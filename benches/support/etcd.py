"""Starts an etcd cluster, and builds its load generator."""

import contextlib
import json
import os
import pathlib
import subprocess
import sys
import tempfile
import time
from collections.abc import Iterator

from support.processes import Node, free_ports


def build_generator() -> str:
    """Returns the path of the generator. ETCD_LOAD can name one that is built already."""
    if built := os.environ.get("ETCD_LOAD"):
        return built
    crate = pathlib.Path(__file__).parents[1] / "etcd_load"
    build = ["cargo", "build", "--examples", "--quiet", "--release", "--locked"]
    subprocess.run([*build, f"--manifest-path={crate}/Cargo.toml"], check=True)
    return f"{os.environ.get('CARGO_TARGET_DIR', crate / 'target')}/release/examples/etcd-load"


def is_leader(node: Node) -> bool:
    """Waits until the node has a leader."""
    command = ["etcdctl", f"--endpoints=127.0.0.1:{node.port}", "endpoint", "status", "-w", "json"]
    while node.process.poll() is None:
        report = subprocess.run(command, capture_output=True, text=True)
        status = json.loads(report.stdout)[0]["Status"] if report.returncode == 0 else {}
        if status.get("leader"):
            return bool(status["leader"] == status["header"]["member_id"])
        time.sleep(0.05)
    sys.exit(f"etcd exited with status {node.process.returncode}")


@contextlib.contextmanager
def etcd_cluster() -> Iterator[list[Node]]:
    """Yields three nodes, the leader first."""
    ports = free_ports(6)
    urls = [f"http://127.0.0.1:{port}" for port in ports]
    members = ",".join(f"n{n}={urls[3 + n]}" for n in range(3))
    with tempfile.TemporaryDirectory() as data, contextlib.ExitStack() as stack:
        nodes = []
        for n in range(3):
            command = ["etcd", f"--name=n{n}", f"--data-dir={data}/{n}"]
            command += [f"--initial-cluster={members}", f"--quota-backend-bytes={8 << 30}"]
            command += [f"--{it}-client-urls={urls[n]}" for it in ("listen", "advertise")]
            command += [f"--{it}-peer-urls={urls[3 + n]}" for it in ("listen", "initial-advertise")]
            process = stack.enter_context(subprocess.Popen(command, stderr=subprocess.DEVNULL))
            stack.callback(process.kill)
            nodes.append(Node(process, ports[n]))
        yield sorted(nodes, key=is_leader, reverse=True)
