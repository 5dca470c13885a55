"""The writer and worker for redis-py. `benches/failover_beside_sentinel` describes the protocol."""

import itertools
import sys
import time

import redis  # type: ignore
from redis.backoff import NoBackoff  # type: ignore
from redis.retry import Retry  # type: ignore

mode, addresses, task, key = sys.argv[1:]
servers = [(host, int(port)) for host, port in (it.split(":") for it in addresses.split(","))]
if mode == "sentinel":
    # Some releases retry a dead Sentinel for seconds before they ask the next one.
    options = {"retry": Retry(NoBackoff(), 0), "socket_connect_timeout": 0.5, "socket_timeout": 2}
    client = redis.Sentinel(servers, sentinel_kwargs=options).master_for("mymaster")
else:
    client = redis.Redis(*servers[0])

for number in itertools.count():
    try:
        client.sadd(key, number) if task == "write" else client.blpop(key, 2)
        print("ok", number, time.time_ns() // 1_000_000, flush=True)
    except redis.ResponseError as error:
        print("reply", error, flush=True)
    except redis.RedisError as error:
        print("error", error, flush=True)
    time.sleep(0.005)
