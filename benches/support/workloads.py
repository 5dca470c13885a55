"""The workloads that several benchmarks send with `kvorum bench`."""

import hashlib
import json
import subprocess
import sys
from collections.abc import Iterable
from typing import Any

from .processes import Connection, Node, encode, exchange

LIMITER = """local n = redis.call('INCR', KEYS[1])
if n == 1 then redis.call('EXPIRE', KEYS[1], ARGV[1]) end
return n"""

# The commands of each request. Each read and each pop follows the write that stores its data.
WORKLOADS = {
    "SET": ["SET __key__ __data__"],
    "GET": ["GET __key__"],
    "SETEX": ["SETEX session:__rand_int__ 3600 __data__"],
    "INCR": ["INCR counter:__rand_int__"],
    "HSET": ["HSET hash __rand_int__ __data__"],
    "HGET": ["HGET hash __rand_int__"],
    "HSET-small": ["HSET hash:__rand_int__ field5 0000__rand_int__"],
    "HGETALL": ["HGETALL hash:__rand_int__"],
    "SADD": ["SADD set __rand_int__"],
    "ZADD": ["ZADD zset __rand_int__ __rand_int__"],
    "ZRANGE": ["ZRANGE zset 0 9"],
    "LPUSH": ["LPUSH list __data__"],
    "LRANGE": ["LRANGE list 0 9"],
    "LPOP": ["LPOP list"],
    "XADD": ["XADD stream * field __data__"],
    "script": [f"EVALSHA {hashlib.sha1(LIMITER.encode()).hexdigest()} 1 rate:__rand_int__ 3600"],
    "enqueue": ["MULTI", "SADD queues default", "LPUSH queue:default __data__", "EXEC"],
    "WATCH": ["WATCH __key__", "MULTI", "SET __key__ __data__", "EXEC"],
}

# The workload that stores the data of another.
WRITERS = {"HGET": "HSET", "ZRANGE": "ZADD", "LRANGE": "LPUSH", "LPOP": "LPUSH"}


def bench(program: str, node: Node, flags: str, commands: Iterable[str] = ()) -> Any:
    """Runs `kvorum bench` without a warm-up, and returns its report. Exits if a request fails."""
    words = (
        f"bench --json --quiet --warmup-seconds 0 --servers 127.0.0.1:{node.port} {flags}".split()
    )
    words += [f"--command={command}" for command in commands]
    report = json.loads(subprocess.check_output([program, *words]))
    if report["first_error"]:
        sys.exit(f"{' '.join(words)}: {report['first_error']}")
    return report


def prepare(program: str, node: Node, keys: int, small_hashes: int) -> None:
    """Stores the strings, the small hashes and the script that the workloads use."""
    bench(program, node, f"--protocol resp --preload --key-space {keys} --requests 1")
    fields = " ".join(f"field{n} {n:016}" for n in range(10))
    connection = Connection(node.port)
    for first in range(0, small_hashes, 1000):
        numbers = range(first, min(first + 1000, small_hashes))
        exchange(
            connection, b"".join(encode(f"HSET hash:{n:012} {fields}".split()) for n in numbers)
        )
    connection.call("SCRIPT", "LOAD", LIMITER)
