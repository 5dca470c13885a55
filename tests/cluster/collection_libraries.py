"""Libraries that need collections, unmodified, each used as its documentation shows.

    collection_libraries.py PORT

Exits 1 at the first difference.
"""

import asyncio
import sys
import threading

import django
import limits
import redis
import redis_lock
from django.conf import settings

PORT = int(sys.argv[1])
URL = f"redis://127.0.0.1:{PORT}"


def check(found, expected):
    if found != expected:
        raise AssertionError(f"{found!r} is not {expected!r}")


def await_blocked_client():
    client = redis.Redis(port=PORT)
    while client.info("clients")["blocked_clients"] == 0:
        pass


def python_redis_lock():
    client = redis.Redis(port=PORT)
    first, second = (redis_lock.Lock(client, "report", expire=600) for _ in range(2))
    check(first.acquire(blocking=False), True)
    check(second.acquire(blocking=False), False)
    first.extend(900)
    waiter = threading.Thread(target=second.acquire, daemon=True)
    waiter.start()
    await_blocked_client()
    first.release()
    waiter.join()
    check(first.get_owner_id(), second.id)
    redis_lock.reset_all(client)
    with first:
        check(second.locked(), True)


def rate_limits():
    storage, limit = limits.storage.storage_from_string(URL), limits.parse("3 per day")
    strategies = limits.strategies
    for strategy in [strategies.MovingWindowRateLimiter, strategies.SlidingWindowCounterRateLimiter]:
        limiter, user = strategy(storage), strategy.__name__
        check(limiter.hit(limit, user, cost=2), True)
        check(limiter.get_window_stats(limit, user).remaining, 1)
        check([limiter.hit(limit, user), limiter.hit(limit, user)], [True, False])
        limiter.clear(limit, user)
        check(limiter.test(limit, user), True)
    storage.reset()


def huey_queues():
    from huey import PriorityRedisHuey, RedisHuey

    for huey, order in [(RedisHuey("fifo", url=URL), [1, 2]), (PriorityRedisHuey("ranked", url=URL), [2, 1])]:
        double = huey.task(name="double")(lambda number: 2 * number)
        results = [double(1), double(2, priority=10 if order[0] == 2 else None)]
        for number in order:
            check(huey.execute(huey.dequeue()), 2 * number)
        check([result.get() for result in results], [2, 4])
        later = double.schedule((3,), delay=600)
        huey.execute(huey.dequeue())
        check([task.id for task in huey.scheduled()], [later.id])
        check(len(huey.read_schedule(later.task.eta)), 1)
        with huey.lock_task("report"):
            check(huey.is_locked("report"), True)


def cacheops():
    from cacheops import invalidate_model
    from django.contrib.auth.models import Group
    from django.core.management import call_command
    from django.db import connection

    def names(expected, queries):
        before = len(connection.queries)
        check([group.name for group in Group.objects.filter(name__in=["a", "b"])], expected)
        check(len(connection.queries) - before, queries)

    call_command("migrate", verbosity=0)
    Group.objects.create(name="a")
    names(["a"], queries=1)
    names(["a"], queries=0)
    Group.objects.create(name="unrelated")
    names(["a"], queries=0)
    Group.objects.create(name="b")
    names(["a", "b"], queries=1)
    invalidate_model(Group)
    names(["a", "b"], queries=1)


async def channel_layer(alias):
    from channels.layers import get_channel_layer

    layer, message = get_channel_layer(alias), {"type": "chat.message", "text": "hello"}
    channels = [await layer.new_channel() for _ in range(2)]
    for channel in channels:
        await layer.group_add("room", channel)
    received = asyncio.gather(*map(layer.receive, channels))
    await layer.group_send("room", message)
    check(await received, [message, message])
    await layer.group_discard("room", channels[0])
    await layer.group_send("room", message)
    await layer.send(channels[0], {"type": "private"})
    check([await layer.receive(channel) for channel in channels], [{"type": "private"}, message])
    await layer.flush()


LAYERS = {"default": "core.RedisChannelLayer", "pubsub": "pubsub.RedisPubSubChannelLayer"}
settings.configure(
    DEBUG=True,
    INSTALLED_APPS=["django.contrib.contenttypes", "django.contrib.auth", "cacheops"],
    DATABASES={"default": {"ENGINE": "django.db.backends.sqlite3", "NAME": ":memory:"}},
    CACHEOPS_REDIS=f"{URL}/1",
    CACHEOPS={"auth.group": {"ops": "all", "timeout": 600}},
    CHANNEL_LAYERS={
        alias: {"BACKEND": f"channels_redis.{backend}", "CONFIG": {"hosts": [URL]}}
        for alias, backend in LAYERS.items()
    },
)
django.setup()
for library in [python_redis_lock, rate_limits, huey_queues, cacheops]:
    library()
for alias in LAYERS:
    asyncio.run(channel_layer(alias))
