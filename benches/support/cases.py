"""Runs one request many times on data of a given size."""

import functools
import itertools
import pathlib
import random
import re
import shlex
from collections.abc import Callable, Iterable, Iterator
from typing import NamedTuple

from .processes import Connection, Failed, bulk, encode, exchange
from .workloads import LIMITER


class Size(NamedTuple):
    value_bytes: int
    elements: int
    integers: int


# A medium collection is about the largest that Redis stores in a compact encoding.
# A large one is within the 8,000 arguments that Lua can unpack.
SIZES = {
    "small": Size(16, 8, 8),
    "medium": Size(4096, 120, 500),
    "large": Size(1_000_000, 7000, 7000),
}
CASES = pathlib.Path(__file__).parent.with_name("sweep.txt")
MODES = ("plain", "transaction", "script")
READER = "return redis.call('STRLEN', KEYS[1])"
LIBRARY = f"""#!lua name=cases
redis.register_function{{function_name='read', flags={{'no-writes'}},
callback=function(KEYS) {READER} end}}"""
SERIALS = itertools.count(100_000_000)


def member(index: int) -> str:
    return f"member:{index:05}"


@functools.cache
def text(length: int, seed: int = 0) -> str:
    return random.Random(seed).randbytes(length // 2).hex()


@functools.cache
def fixtures(size: Size) -> dict[str, tuple[str, bytes]]:
    """Returns for each key the command that measures its size, and the pipeline that creates it."""
    indexes, value = range(size.elements), text(size.value_bytes)
    # Half of the elements of `set2` are in `set`, and likewise for the other pairs.
    evens = range(0, 2 * size.elements, 2)

    def each(pattern: str, numbers: Iterable[int] = indexes) -> str:
        return " ".join(pattern.format(n=n, m=member(n), x=n % 100, y=n // 100) for n in numbers)

    entries = each("XADD @ {n}-1 field {m};")
    table = {
        "string": ("STRLEN", f"SET @ {value}"),
        "string2": ("STRLEN", f"SET @ {text(size.value_bytes, 1)}"),
        "growing": ("EXISTS", f"SET @ {value}"),
        "zeros": ("STRLEN", f"SETBIT @ {8 * size.value_bytes - 1} 1"),
        "text": ("STRLEN", f"SET @ {text(min(size.elements, 500))}"),
        "text2": ("STRLEN", f"SET @ {text(min(size.elements, 500), 1)}"),
        "keys": ("EXISTS", "MSET @ 1 " + each("@:{n} {n}")),
        "hash": ("HLEN", "HSET @ " + each("{m} {n}")),
        "wide": ("HLEN", f"HSET @ small 1 large {value}"),
        "expiring": ("HLEN", f"HSETEX @ EX 9000 FIELDS {size.elements} " + each("{m} {n}")),
        "set": ("SCARD", "SADD @ " + each("{m}")),
        "set2": ("SCARD", "SADD @ " + each("{m}", evens)),
        "integers": ("SCARD", "SADD @ " + each("{n}", range(size.integers))),
        "integers2": ("SCARD", "SADD @ " + each("{n}", range(0, 2 * size.integers, 2))),
        "zset": ("ZCARD", "ZADD @ " + each("{n} {m}")),
        "zset2": ("ZCARD", "ZADD @ " + each("{n} {m}", evens)),
        "names": ("ZCARD", "ZADD @ " + each("0 {m}")),
        "list": ("LLEN", "RPUSH @ " + each("{m}")),
        "stream": ("XLEN", entries),
        "pending": ("XLEN", entries + "XGROUP CREATE @ g 0; XREADGROUP GROUP g c STREAMS @ >"),
        "places": ("ZCARD", "GEOADD @ " + each("10.{x:02} 50.{y:02} {m}")),
        "sketch": ("EXISTS", "PFADD @ " + each("{m}")),
        "sketch2": ("EXISTS", "PFADD @ " + each("{m}", evens)),
        "array": ("ARCOUNT", "ARINSERT @ " + each("{n}")),
    }
    return {
        key: (
            measure,
            b"".join(encode(it.split()) for it in create.replace("@", key).split(";") if it),
        )
        for key, (measure, create) in table.items()
    }


def parse(request: str) -> list[list[str]]:
    return [shlex.split(command) for command in request.split(";")]


def read_cases() -> list[list[str]]:
    """Returns each request, followed by Redis's if that differs."""
    lines = CASES.read_text().splitlines()
    return [line.split(" | ") for line in lines if line and not line.startswith("#")]


def command_flags(connection: Connection) -> dict[str, set[str]]:
    return {it[0]: set(it[2]) for row in connection.call("COMMAND") for it in row[9] or [row]}


def names_in(request: str) -> set[str]:
    """Returns the names that the request's commands can have in the command table."""
    return {"|".join(words[:length]).lower() for words in parse(request) for length in (1, 2)}


def modes_of(request: str, flags: dict[str, set[str]]) -> tuple[str, ...]:
    names = names_in(request)
    if "multi" in names:
        return MODES[:1]
    return MODES[:2] if any("+noscript" in flags.get(name, ()) for name in names) else MODES


class Case:
    """A request on one server. Replaces the server's data with the keys that the request names."""

    def __init__(self, connection: Connection, request: str, size: Size) -> None:
        self.connection, self.size, self.sent = connection, size, 0
        self.keys = [key for key in fixtures(size) if re.search(rf" {key}\b", request)]
        exchange(
            connection, encode(["FLUSHALL"]) + b"".join(fixtures(size)[key][1] for key in self.keys)
        )
        self.sizes = self.measure_keys()
        if "FCALL" in request:
            connection.call("FUNCTION", "LOAD", "REPLACE", LIBRARY)
        constants: dict[str, Callable[[], Iterable[str]]] = {
            "{value}": lambda: [text(size.value_bytes)],
            "{count}": lambda: [str(size.elements)],
            "{members}": lambda: map(member, range(size.elements)),
            "{last_byte}": lambda: [f"#{size.value_bytes - 1}"],
            "{dump}": lambda: [connection.call("DUMP", self.keys[0])],
            "{lease}": lambda: [connection.call("LEASE", "GRANT", "9000000").lstrip(":")],
            "{limiter}": lambda: [connection.call("SCRIPT", "LOAD", LIMITER)],
            "{reader}": lambda: [connection.call("SCRIPT", "LOAD", READER)],
        }
        self.variables = {word for words in parse(request) for word in words if "{" in word} - set(
            constants
        )
        self.commands = [
            [it for word in words for it in (constants[word]() if word in constants else [word])]
            for words in parse(request)
        ]

    def measure_keys(self) -> dict[str, str]:
        return {key: self.connection.call(fixtures(self.size)[key][0], key) for key in self.keys}

    def check_sizes(self) -> None:
        if (sizes := self.measure_keys()) != self.sizes:
            raise Failed(f"the sizes of the keys changed from {self.sizes} to {sizes}")

    def wrapped(self, mode: str) -> list[list[str]]:
        if mode == "plain":
            return self.commands
        if mode == "transaction":
            return [["MULTI"], *self.commands, ["EXEC"]]
        ends = itertools.pairwise(itertools.accumulate(map(len, self.commands), initial=0))
        calls = [f"redis.call(unpack(ARGV, {start + 1}, {end}))" for start, end in ends]
        sha = self.connection.call("SCRIPT", "LOAD", " ".join([*calls[:-1], "return", calls[-1]]))
        return [["EVALSHA", sha, "0", *itertools.chain(*self.commands)]]

    def requests(self, mode: str) -> Iterator[bytes]:
        """Returns an endless sequence of encoded requests."""
        template = b"".join(map(encode, self.wrapped(mode)))
        return map(self.fill, itertools.repeat(template))

    def fill(self, template: bytes) -> bytes:
        """Replaces the placeholders that differ in each request."""
        self.sent += 1
        index, serial = self.sent * 3571 % self.size.elements, next(SERIALS)
        new_bit = 8 * (self.size.value_bytes + self.sent)
        for word in self.variables:
            filled = word.format(index=index, member=member(index), serial=serial, new_bit=new_bit)
            template = template.replace(bulk(word), bulk(filled))
        return template
