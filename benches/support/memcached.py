"""A load of Memcached requests. memcaslap has neither pipelines nor the meta protocol."""

import contextlib
import itertools
import random
import socket
import struct
import time
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from .processes import Failed

CONNECTIONS = 50
VALUE = b"v" * 100

# Requests, and the replies that they must get.
Batch = tuple[bytes, bytes]
Encoder = Callable[[list[bytes]], Batch]


def each(request: bytes, reply: bytes) -> Encoder:
    """Returns an encoder of one request per key, which replaces `KEY`."""
    return lambda keys: (
        b"".join(request.replace(b"KEY", key) for key in keys),
        b"".join(reply.replace(b"KEY", key) for key in keys),
    )


def sets(flags: int = 0, ttl: int = 0) -> Encoder:
    return each(b"set KEY %d %d 100\r\n%b\r\n" % (flags, ttl, VALUE), b"STORED\r\n")


ITEM = b"VALUE KEY 0 100\r\n%b\r\n" % VALUE
GET = each(b"get KEY\r\n", ITEM + b"END\r\n")
MG = each(b"mg KEY v f\r\n", b"VA 100 f0\r\n%b\r\n" % VALUE)
RESP_SET = each(b"*3\r\n$3\r\nSET\r\n$16\r\nKEY\r\n$100\r\n%b\r\n" % VALUE, b"+OK\r\n")


def multi_get(keys: list[bytes]) -> Batch:
    names, items = each(b" KEY", ITEM)(keys)
    return b"get%b\r\n" % names, items + b"END\r\n"


class Load(NamedTuple):
    """The encoder of a batch, and its numbers of keys and of requests."""

    encoder: Encoder
    keys: int
    requests: int

    def batches(self, key_space: int) -> list[Batch]:
        """Encodes requests for all keys, in a random order."""
        keys = [b"key:%012d" % number for number in range(key_space)]
        random.shuffle(keys)
        return [self.encoder(keys[at : at + self.keys]) for at in range(0, key_space, self.keys)]


LOADS = {
    "get": Load(GET, 1, 1),
    "get, pipeline 16": Load(GET, 16, 16),
    "get of 10 keys": Load(multi_get, 10, 1),
    "get of 100 keys": Load(multi_get, 100, 1),
    "mg": Load(MG, 1, 1),
    "mg, pipeline 16": Load(MG, 16, 16),
    "set": Load(sets(), 1, 1),
    "set, pipeline 16": Load(sets(), 16, 16),
}


@contextlib.contextmanager
def connected(port: int) -> Iterator[list[socket.socket]]:
    with contextlib.ExitStack() as stack:
        address = ("127.0.0.1", port)
        links = [stack.enter_context(socket.create_connection(address)) for _ in range(CONNECTIONS)]
        for link in links:
            link.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            # Python's own timeout would disable MSG_WAITALL.
            link.setsockopt(socket.SOL_SOCKET, socket.SO_RCVTIMEO, struct.pack("ll", 10, 0))
        yield links


def send(links: list[socket.socket], batches: Iterable[Batch], seconds: float = 3600) -> int:
    """Sends one batch per connection at a time, checks all replies, and counts the batches."""
    remaining, end, count = iter(batches), time.monotonic() + seconds, 0
    while time.monotonic() < end and (wave := list(zip(links, remaining, strict=False))):
        for link, (requests, _) in wave:
            link.sendall(requests)
        for link, (requests, expected) in wave:
            if (replies := link.recv(len(expected), socket.MSG_WAITALL)) != expected:
                raise Failed(f"{requests[:40]!r} returned {replies[:200]!r}")
        count += len(wave)
    return count


def fill(links: list[socket.socket], keys: int, encoder: Encoder) -> None:
    send(links, Load(encoder, 16, 16).batches(keys))


def run_memcached(port: int, keys: int, seconds: float) -> None:
    """Runs each load once, and then stores items with flags and a TTL."""
    with connected(port) as links:
        fill(links, keys, sets())
        for load in LOADS.values():
            send(links, itertools.cycle(load.batches(keys)), seconds)
        fill(links, keys, sets(1, 3600))
