"""Runs processes under a memory limit, which includes their page cache, and samples their memory.

Each process gets a control group below that of the benchmark, so all existing limits still apply.
"""

import contextlib
import os
import subprocess
import tempfile
import threading
from collections.abc import Iterator
from pathlib import Path

from .processes import Failed, Node, resident_bytes

MOUNT = Path("/sys/fs/cgroup")
SAMPLE_SECONDS = 0.02


@contextlib.contextmanager
def child_of(parent: Path) -> Iterator[Path]:
    group = Path(tempfile.mkdtemp(prefix="kvorum-bench-", dir=parent))
    try:
        yield group
    finally:
        group.rmdir()


@contextlib.contextmanager
def own_group() -> Iterator[Path]:
    """Yields the group of this process, with the memory controller enabled for its children."""
    paths = dict(it.split(":", 2)[1:] for it in Path("/proc/self/cgroup").read_text().splitlines())
    if "memory" in paths:
        yield MOUNT / "memory" / paths["memory"].lstrip("/")
        return
    # In version 2, a group that limits its children cannot have processes itself.
    own, pid = MOUNT / paths[""].lstrip("/"), str(os.getpid())
    if (own / "cgroup.procs").read_text().split() != [pid]:
        raise SystemExit(f"{own} is shared; use systemd-run --user --scope -p Delegate=yes")
    with child_of(own) as leaf, contextlib.ExitStack() as stack:
        (leaf / "cgroup.procs").write_text(pid)
        stack.callback((own / "cgroup.procs").write_text, pid)
        (own / "cgroup.subtree_control").write_text("+memory")
        stack.callback((own / "cgroup.subtree_control").write_text, "-memory")
        yield own


class Launcher:
    """Starts processes below a group, and records the peak of their anonymous memory by name."""

    def __init__(self, parent: Path) -> None:
        self.parent = parent
        self.peaks: dict[str, int] = {}

    @contextlib.contextmanager
    def run(
        self, name: str, command: list[str], limit: int | None
    ) -> Iterator[subprocess.Popen[bytes]]:
        """Yields a process, and then kills it. An exception gets its last output if it has died."""
        with child_of(self.parent) as group, tempfile.TemporaryFile() as log:
            version_1 = {"limit_in_bytes": limit, "swappiness": 0}
            version_2 = {"max": limit, "swap.max": 0}
            for key, value in (version_1 | version_2).items():
                if limit and (file := group / f"memory.{key}").exists():
                    file.write_text(str(value))
            enter = ["sh", "-c", 'echo $$ >"$0" && exec "$@"', str(group / "cgroup.procs")]
            process = subprocess.Popen(
                enter + command, stdin=subprocess.DEVNULL, stdout=log, stderr=log
            )
            ended = threading.Event()
            threading.Thread(target=self.sample, args=(name, process, ended)).start()
            try:
                yield process
            except Exception as error:
                if not process.poll():
                    raise
                log.seek(0)
                output = log.read()[-300:].decode(errors="replace")
                raise Failed(f"{name} exited with status {process.poll()}: {output}") from error
            finally:
                ended.set()
                process.kill()
                process.wait()

    def sample(self, name: str, process: subprocess.Popen[bytes], ended: threading.Event) -> None:
        # A process that has exited has no memory figures.
        with contextlib.suppress(OSError, StopIteration):
            while not ended.wait(SAMPLE_SECONDS):
                used = resident_bytes(Node(process, None))
                self.peaks[name] = max(self.peaks.get(name, 0), used)

    def take_peaks(self) -> str:
        peaks, self.peaks = self.peaks.copy(), {}
        return ", ".join(f"{name} {used >> 20} MiB" for name, used in sorted(peaks.items()))
