"""redis-py 8 against a running server; the port is the argument, and the file of an authority another
one, if TLS is to be spoken. Exits 1 at the first difference.

Its connection setup is HELLO 3, CLIENT MAINT_NOTIFICATIONS (which must fail without harm),
CLIENT SETINFO twice.
"""

import functools
import sys

try:
    import redis
except ImportError:
    sys.exit("redis-py is missing; install it with: pip install 'redis>=8'")

if int(redis.__version__.split(".")[0]) < 8:
    sys.exit(f"redis-py {redis.__version__} is too old; install: pip install 'redis>=8'")


if len(sys.argv) > 2:
    redis.Redis = functools.partial(redis.Redis, ssl=True, ssl_ca_certs=sys.argv[2])


def check(found, expected):
    if found != expected:
        raise AssertionError(f"{found!r} is not {expected!r}")


def fails(call, words):
    try:
        result = call()
    except redis.ResponseError as error:
        if words not in str(error):
            raise AssertionError(f"{error} does not say {words!r}") from error
    else:
        raise AssertionError(f"{result!r} instead of an error with {words!r}")


def data_commands(r):
    check(r.ping(), True)
    check(r.echo("hi"), b"hi")
    check(r.set("key", "value"), True)
    check(r.get("key"), b"value")
    check(r.get("absent"), None)
    check(r.strlen("key"), 5)
    check(r.strlen("absent"), 0)
    check(r.type("key"), b"string")
    check(r.type("absent"), b"none")
    everything = bytes(range(256))
    check(r.set(everything, everything), True)
    check(r.get(everything), everything)
    check(r.mset({"a": "1", "b": ""}), True)
    check(r.mget("a", "b", "absent"), [b"1", b"", None])
    check(r.exists("a", "a", "absent"), 2)
    check(r.dbsize(), 4)
    check(r.delete("a", "b", "absent"), 2)
    check(r.unlink("key", everything), 2)
    check(r.delete("key"), 0)
    check(r.dbsize(), 0)


def pipelines(r):
    pipeline = r.pipeline(transaction=False)
    for number in range(500):
        pipeline.set("key", number).get("key")
    replies = pipeline.execute()
    check(replies[1::2], [str(number).encode() for number in range(500)])
    check(all(reply is True for reply in replies[::2]), True)
    check(r.delete("key"), 1)


def administration(r, protocol):
    check(r.client_setname("tester"), True)
    name = r.client_getname()
    check(name.decode() if isinstance(name, bytes) else name, "tester")
    me = r.client_info()
    check(str(me["name"]), "tester")
    check(int(me["resp"]), protocol)
    check(me["lib-name"].startswith("redis-py"), True)
    check(int(me["id"]), r.client_id())
    check([int(client["id"]) for client in r.client_list()].count(int(me["id"])), 1)
    info = r.info()
    check(info["role"], "master")
    check(info["loading"], 0)
    check(info["redis_version"].startswith("7.4."), True)
    check(r.info("server")["redis_mode"], "standalone")
    check(r.config_get("save"), {"save": ""})
    check(r.config_get("append*")["appendonly"], "yes")
    check(r.config_get("nothing"), {})
    seconds, microseconds = r.time()
    check(seconds > 1_600_000_000 and 0 <= microseconds < 1_000_000, True)
    role = r.role()
    check(role[0] in ("master", b"master"), True)
    check(r.command_count(), len(r.command()))
    check(len(r.execute_command("COMMAND DOCS", "get", "nope")) > 0, True)
    check(r.select(0), True)


def sessions(r):
    """What Flask-Session, connect-redis and PHP send."""
    check(r.set("sess:1", b"\x80data", ex=1800), True)
    check(r.setex("sess:2", 1440, "php"), True)
    check(r.get("sess:1"), b"\x80data")
    check(1700 < r.ttl("sess:1") <= 1800, True)
    check(r.expire("sess:1", 60), True)
    check(r.ttl("sess:1") <= 60, True)
    check(sorted(r.scan_iter("sess:*", count=100)), [b"sess:1", b"sess:2"])
    check(r.delete("sess:1", "sess:2"), 2)
    check(r.ttl("sess:1"), -2)


def caches(r):
    """What the caches of Django, Rails and Laravel send."""
    check(r.set("c:add", "1", nx=True, ex=300), True)
    check(r.set("c:add", "2", nx=True, ex=300), None)
    check(r.set("c:add", "3", nx=True, px=300_000), None)
    pipeline = r.pipeline()
    pipeline.mset({"c:a": "1", "c:b": "2"})
    pipeline.expire("c:a", 300).expire("c:b", 300)
    check(pipeline.execute(), [True, True, True])
    check(r.incrby("c:a", 4), 5)
    check(r.decrby("c:a", 2), 3)
    check(r.incrbyfloat("c:b", 0.5), 2.5)
    check(r.ttl("c:a") > 200, True)
    check(r.persist("c:a"), True)
    check(r.ttl("c:a"), -1)
    check(r.getdel("c:a"), b"3")
    check(r.set("c:b", "new", get=True, keepttl=True), b"2.5")
    check(r.getex("c:b", ex=100), b"new")
    check(r.flushdb(), True)
    check(r.dbsize(), 0)


def watched(r):
    """The check-and-set loop of redis-py."""
    r.set("n", 1)
    attempts = []

    def add(pipeline):
        attempts.append(1)
        before = int(pipeline.get("n"))
        if len(attempts) == 1:
            r.set("n", 10)
        pipeline.multi()
        pipeline.set("n", before + 1)
        pipeline.get("n")

    check(r.transaction(add, "n"), [True, b"11"])
    check(len(attempts), 2)
    check(r.delete("n"), 1)


def scripts(r):
    double = r.register_script("return redis.call('SET', KEYS[1], ARGV[1] * 2)")
    check(double(keys=["doubled"], args=[21]) in (b"OK", "OK"), True)
    check(r.getdel("doubled"), b"42")
    check(r.eval("return {KEYS[1], ARGV[1], 1.9, false}", 1, "k", "v"), [b"k", b"v", 1, None])
    fails(lambda: r.eval("return redis.call('INCR')", 0), "Wrong number of args")
    check(r.script_exists("0" * 40), [False])


def locks(r):
    """The locks of redis-py extend and release themselves with scripts."""
    mine, other = r.lock("lock", timeout=100), r.lock("lock", timeout=100)
    check(mine.acquire(blocking=False), True)
    check(other.acquire(blocking=False), False)
    check(mine.extend(50), True)
    check(mine.reacquire(), True)
    check(mine.owned(), True)
    mine.release()
    check(other.acquire(blocking=False), True)
    try:
        mine.release()
    except redis.exceptions.LockError:
        pass
    else:
        raise AssertionError("a lock was released twice")
    r.delete("lock")
    try:
        other.release()
    except redis.exceptions.LockError:
        pass
    else:
        raise AssertionError("a lock was released that was gone")


def refusals(r):
    fails(lambda: r.execute_command("NOSUCH", "key"), "unknown command")
    fails(lambda: r.select(16), "out of range")
    fails(lambda: r.execute_command("GET"), "wrong number of arguments for 'get' command")
    fails(lambda: r.execute_command("CLIENT", "NOPE"), "unknown subcommand")
    check(r.get("key"), None)


def logins(port):
    """A user that may use its own keys, from then on without waiting for a hash."""
    rules = {"passwords": ["+secret"], "keys": ["ada:*"], "commands": ["+get", "+set"]}
    with redis.Redis(port=port) as r:
        check(r.acl_setuser("ada", enabled=True, **rules), True)
    for protocol in (2, 3):
        ada = {"username": "ada", "password": "secret", "protocol": protocol}
        with redis.Redis(port=port, **ada) as r:
            check(r.set("ada:1", "x"), True)
            try:
                r.get("other")
            except redis.exceptions.NoPermissionError:
                pass
            else:
                raise AssertionError("a key of others was read")
    with redis.Redis(port=port) as r:
        check(r.acl_deluser("ada"), 1)


def main():
    port = int(sys.argv[1])
    for options in ({}, {"protocol": 3}, {"protocol": 2}):
        with redis.Redis(port=port, socket_timeout=20, **options) as r:
            protocol = options.get("protocol", 3)
            data_commands(r)
            pipelines(r)
            sessions(r)
            caches(r)
            watched(r)
            scripts(r)
            locks(r)
            with r.client() as connection:
                administration(connection, protocol)
            refusals(r)
    with redis.Redis(port=port, db=3) as r:
        check(r.set("key", "three"), True)
        with redis.Redis(port=port) as other:
            check(other.get("key"), None)
        check(r.flushall(), True)
    with redis.Redis(port=port, decode_responses=True, client_name="named") as r:
        check(r.client_getname(), "named")
        check(r.set("key", "wert"), True)
        check(r.get("key"), "wert")
        check(r.delete("key"), 1)
    logins(port)


main()
