"""The loads of benches/tiering that `kvorum bench` lacks: a fill in random order, the Memcached
protocol with misses, and reads of the bare disk."""

import contextlib
import itertools
import mmap
import os
import random
import socket
import statistics
import string
import struct
import time
from collections.abc import Iterable, Iterator
from pathlib import Path
from typing import NamedTuple

from .memcached import connected, send
from .processes import Failed

VALUE_BYTES = 1000
BATCH_KEYS = 50
STALL_SECONDS_MAX = 60
PAGE_BYTES = 4096

# A value is its key and this filler, as `kvorum bench --check` expects.
FILLER = (string.ascii_lowercase.encode() * VALUE_BYTES)[16:VALUE_BYTES]
RESP_PAIR = b"$16\r\nkey:%%012d\r\n$%d\r\nkey:%%012d%b\r\n" % (VALUE_BYTES, FILLER)
META_SET = b"ms key:%%012d %d\r\nkey:%%012d%b\r\n" % (VALUE_BYTES, FILLER)

# Multiplying by this prime permutes any smaller number of keys.
SCATTER = 2_654_435_761


class Load(NamedTuple):
    keys: int
    write_percent: int = 0
    is_zipfian: bool = False
    connections: int = 50
    pipeline: int = 16

    def flags(self) -> list[str]:
        """Returns the flags of `kvorum bench`."""
        return (
            f"--key-space={self.keys} --get={100 - self.write_percent} --set={self.write_percent} "
            f"--distribution={'zipf' if self.is_zipfian else 'uniform'} -c{self.connections} "
            f"-P{self.pipeline} --value-bytes={VALUE_BYTES} --protocol=resp --check"
        ).split()

    def meta_request(self) -> bytes:
        draw = random.random()
        if self.is_zipfian:
            # The inverse of the continuous distribution with YCSB's exponent of 0.99.
            key = int((draw * (self.keys**0.01 - 1) + 1) ** 100) * SCATTER % self.keys
        else:
            key = int(draw * self.keys)
        is_write = random.random() * 100 < self.write_percent
        return META_SET % (key, key) if is_write else b"mg key:%012d v\r\n" % key


class Result(NamedTuple):
    requests: int
    seconds: float
    p99_us: float
    misses: int


def p99_us(seconds: list[float]) -> float:
    return statistics.quantiles(seconds, n=100)[-1] * 1e6


@contextlib.contextmanager
def patient_links(port: int) -> Iterator[list[socket.socket]]:
    timeout = struct.pack("ll", STALL_SECONDS_MAX, 0)
    with connected(port) as links:
        for link, option in itertools.product(links, [socket.SO_RCVTIMEO, socket.SO_SNDTIMEO]):
            link.setsockopt(socket.SOL_SOCKET, option, timeout)
        yield links


def fill(port: int, part: range, keys: int, is_meta: bool = False) -> None:
    """Stores a part of a permutation of the keys. Sorted keys would spare RocksDB its merges."""

    def encode(start: int) -> bytes:
        numbers = [it * SCATTER % keys for it in range(start, min(start + BATCH_KEYS, part.stop))]
        if is_meta:
            return b"".join(META_SET % (it, it) for it in numbers)
        head = b"*%d\r\n$4\r\nMSET\r\n" % (2 * len(numbers) + 1)
        return head + b"".join(RESP_PAIR % (it, it) for it in numbers)

    batches = map(encode, part[::BATCH_KEYS])
    with patient_links(port) as links:
        if is_meta:
            send_meta(links, batches, float("inf"))
        else:
            send(links, ((it, b"+OK\r\n") for it in batches))


def send_meta(links: list[socket.socket], batches: Iterable[bytes], seconds: float) -> Result:
    """Like `send`, but counts misses and refusals: extstore drops items when its disk lags."""
    remaining, start, misses, times = iter(batches), time.monotonic(), 0, []
    while time.monotonic() < start + seconds and (
        wave := list(zip(links, remaining, strict=False))
    ):
        sent = time.monotonic()
        for link, requests in wave:
            link.sendall(requests + b"mn\r\n")
        for link, _ in wave:
            replies = b""
            while not replies.endswith(b"MN\r\n"):
                if not (received := link.recv(1 << 16)):
                    raise Failed("the server closed the connection")
                replies += received
            times.append(time.monotonic() - sent)
            misses += replies.count(b"EN\r\n") + replies.count(b"ERROR")
    return Result(len(times), time.monotonic() - start, p99_us(times), misses)


def run_meta(port: int, load: Load, seconds: float) -> Result:
    requests = iter(load.meta_request, None)
    batches = (b"".join(itertools.islice(requests, load.pipeline)) for _ in itertools.count())
    with patient_links(port) as links:
        result = send_meta(links[: load.connections], batches, seconds)
    return result._replace(requests=result.requests * load.pipeline)


def disk_p99_us(directory: Path, reads: int = 5000) -> float:
    """Reads random pages of a directory's files with direct I/O, one at a time."""
    buffer, times = mmap.mmap(-1, PAGE_BYTES), []
    sizes = {file: file.stat().st_size for file in directory.iterdir()}
    for file in random.choices(list(sizes), list(sizes.values()), k=reads):
        descriptor = os.open(file, os.O_RDONLY | os.O_DIRECT)
        offset = random.randrange(0, sizes[file], PAGE_BYTES)
        start = time.monotonic()
        os.preadv(descriptor, [buffer], offset)
        times.append(time.monotonic() - start)
        os.close(descriptor)
    return p99_us(times)
