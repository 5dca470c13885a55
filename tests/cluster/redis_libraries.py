"""Libraries that send scripts, unmodified, against a cluster that loses its leader in between.

    redis_libraries.py before PORT    takes locks, counts requests, fills a cache
    redis_libraries.py after PORT     finds all of that at the next leader
    redis_libraries.py cache PORT     reads the key `copy` through a client-side cache: for each line
                                      of input, until the key has that value

Exits 1 at the first difference.
"""

import sys
import time

import django
import flask
import redis
from django.conf import settings
from flask_limiter import Limiter
from redis.cache import CacheConfig
from redlock import Lock, Redlock

PATIENCE_S = 60
PHASE, PORT = sys.argv[1], int(sys.argv[2])
URL = f"redis://127.0.0.1:{PORT}"


def check(found, expected):
    if found != expected:
        raise AssertionError(f"{found!r} is not {expected!r}")


def redis_py_lock():
    client = redis.Redis(port=PORT)
    own = client.lock("report", timeout=600, thread_local=False)
    if PHASE == "before":
        check(own.acquire(blocking=False, token="own"), True)
        return
    other = client.lock("report", timeout=600)
    check(other.acquire(blocking=False), False)
    own.local.token = b"own"
    check(own.owned(), True)
    check(own.extend(60), True)
    own.release()
    with other:
        check(other.locked(), True)
    check(other.locked(), False)


def redlock():
    manager = Redlock([{"host": "127.0.0.1", "port": PORT}], retry_count=1)
    if PHASE == "before":
        lock = manager.lock("door", 600_000)
        redis.Redis(port=PORT).set("door:key", lock.key)
        return
    check(manager.lock("door", 1000), False)
    key = redis.Redis(port=PORT).get("door:key").decode()
    manager.unlock(Lock(validity=0, resource="door", key=key))
    check(bool(manager.lock("door", 1000)), True)


def flask_limiter():
    for strategy in ["fixed-window", "moving-window", "sliding-window-counter"]:
        app = flask.Flask("shop")
        limiter = Limiter(lambda: strategy, app=app, storage_uri=URL, strategy=strategy)
        app.add_url_rule("/", "buy", limiter.limit("5 per day")(lambda: "bought"))
        client = app.test_client()
        expected = [200] * 3 if PHASE == "before" else [200, 200, 429]
        check([client.get("/").status_code for _ in expected], expected)


def django_redis():
    backend = {"BACKEND": "django_redis.cache.RedisCache", "LOCATION": f"{URL}/1"}
    settings.configure(CACHES={"default": backend})
    django.setup()
    from django.core.cache import cache

    if PHASE == "before":
        cache.set("user", {"name": "Ada"}, timeout=600)
        cache.set("visits", 41)
        check(cache.add("user", "another"), False)
        return
    check(cache.get("user"), {"name": "Ada"})
    check(cache.incr("visits"), 42)
    check(0 < cache.ttl("user") <= 600, True)
    with cache.lock("rebuild", timeout=10):
        check(cache.get_or_set("page", lambda: "made", 60), "made")
    check(sorted(cache.keys("*")), ["page", "user", "visits"])
    check(cache.delete_pattern("*") > 0, True)
    check(cache.get("user"), None)


def client_side_cache():
    client = redis.Redis(port=PORT, protocol=3, cache_config=CacheConfig(), decode_responses=True)
    for value in map(str.strip, sys.stdin):
        deadline = time.monotonic() + PATIENCE_S
        while client.get("copy") != value:
            assert time.monotonic() < deadline, f"the copy never became {value}"
        check(len(client.get_cache().collection), 1)
        print(value, flush=True)


SCRIPTED = [redis_py_lock, redlock, flask_limiter, django_redis]
for library in [client_side_cache] if PHASE == "cache" else SCRIPTED:
    library()
