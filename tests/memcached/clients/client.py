"""Drives Python's Memcached libraries. mod.rs describes the arguments and the input."""

import os
import ssl
import sys
from typing import Any

NAME, SERVERS = sys.argv[1], sys.argv[2].split(",")
PASSWORD = os.environ.get("TEST_PASSWORD")
IS_SHARDING = len(SERVERS) > 1
TTL = 600
# Each type has its own flags, and the long value is compressed.
VALUES = {
    "bytes": b"\0\r\nEND\r\n",
    "text": "žluť",
    "int": 7,
    "dict": {1: [2]},
    "long": "x" * 99999,
}

PYMEMCACHE_OPTIONS = {"default_noreply": False} | ({"retry_attempts": 0} if IS_SHARDING else {})
PYLIBMC_FAILOVER = {"ketama": True, "remove_failed": 1, "failure_limit": 1, "dead_timeout": 60}
PYLIBMC_OPTIONS = {
    "binary": NAME != "pylibmc-text",
    "behaviors": {"cas": True, "tcp_nodelay": True} | (PYLIBMC_FAILOVER if IS_SHARDING else {}),
} | ({"username": "app", "password": PASSWORD} if PASSWORD else {})


class Library:
    """The interface that python-memcached has established."""

    client: Any

    def set(self, key: str) -> bool:
        return bool(self.client.set(key, {"key": key}, TTL))

    def get(self, key: str) -> bool:
        return self.client.get(key) == {"key": key}

    def check_basics(self, **compression: int) -> None:
        client = self.client
        client.flush_all()
        assert client.set_multi(VALUES, TTL, **compression) == []
        assert client.get_multi([*VALUES, "missing"]) == VALUES
        assert client.add("new", "a") and not client.add("new", "a")
        assert client.replace("new", "b")
        assert client.append("new", "c") and client.prepend("new", "a")
        assert client.get("new") == "abc"
        assert client.incr("int", 2) == 9 and client.decr("int", 10) == 0
        assert client.get("int") == 0
        assert client.touch("dict", 2 * TTL) and not client.touch("missing", TTL)
        assert client.get("dict") == VALUES["dict"]
        assert client.delete("new") and client.get("new") is None

    def check_cas(self) -> None:
        _, token = self.client.gets("text")
        assert self.client.touch("text", TTL)
        assert self.client.cas("text", "won", token) and not self.client.cas("text", "lost", token)

    def check_stats(self) -> None:
        hits = [int(stats["get_hits"]) for _, stats in self.client.get_stats()]
        assert len(hits) == len(SERVERS) and sum(hits) >= len(VALUES)


class Pymemcache(Library):
    def __init__(self) -> None:
        from pymemcache import HashClient
        from pymemcache.serde import compressed_serde

        tls = ssl.create_default_context(cafile=os.environ["TEST_CA"]) if PASSWORD else None
        self.client = HashClient(
            SERVERS, serde=compressed_serde, tls_context=tls, no_delay=True, **PYMEMCACHE_OPTIONS
        )
        if PASSWORD:
            assert self.client.set("auth", f"app {PASSWORD}")

    def features(self) -> None:
        self.check_basics()
        self.check_cas()
        for number in range(100):
            self.client.set("quiet", number, noreply=True)
        assert self.client.get("quiet") == 99
        for node in self.client.clients.values():
            assert node.get("quiet") == 99 and node.version().startswith(b"1.6.")
            assert node.stats()[b"curr_items"] == len(VALUES) + 1


class PythonMemcached(Library):
    def __init__(self) -> None:
        import memcache

        self.client = memcache.Client(SERVERS, cache_cas=True, socket_timeout=20)

    def features(self) -> None:
        self.check_basics(min_compress_len=1000)
        self.check_stats()
        assert self.client.gets("text")
        assert self.client.cas("text", "won") and not self.client.cas("text", "lost")


class Pylibmc(Library):
    def __init__(self) -> None:
        import pylibmc

        self.client = pylibmc.Client(SERVERS, **PYLIBMC_OPTIONS)

    def features(self) -> None:
        self.check_basics(min_compress_len=1000)
        self.check_stats()
        self.check_cas()


class MetaMemcache(Library):
    def __init__(self) -> None:
        import meta_memcache as meta

        pairs = (server.split(":") for server in SERVERS)
        self.servers = [meta.ServerAddress(host, int(port)) for host, port in pairs]
        self.pools = meta.connection_pool_factory_builder(recv_timeout=20)
        # The library never rehashes, but falls back to a "gutter" pool. Under the same ids, the
        # next node is the gutter of each node.
        pairs = zip(self.servers, self.servers[1:] + self.servers[:1], strict=True)
        gutter = [following._replace(server_id=str(server)) for server, following in pairs]
        self.client = meta.CacheClient.cache_client_with_gutter_from_servers(
            self.servers, gutter, TTL, self.pools
        )

    def features(self) -> None:
        import meta_memcache as meta

        client = self.client
        values = {meta.Key(key): value for key, value in (VALUES | {"base64 ž": 1}).items()}
        assert all(client.set(key, value, TTL) for key, value in values.items())
        assert client.multi_get(list(values)) == values
        assert not client.set("int", 1, TTL, set_mode=meta.SetMode.ADD)
        assert client.delta_and_get("int", 2) == 9 and client.delta_and_get("int", -10) == 0
        assert client.delta_initialize_and_get("counter", 1, 5, TTL) == 5
        _, token = client.get_cas("text")
        assert client.touch("text", TTL) and not client.touch("missing", TTL)
        assert client.set("text", "won", TTL, cas_token=token)
        assert not client.set("text", "lost", TTL, cas_token=token)
        assert client.set("quiet", 1, TTL, no_reply=True) and client.delete("quiet")

        # The client that must compute a value gets a miss. There is one in the whole cluster.
        connect = meta.CacheClient.cache_client_from_servers
        nodes = [connect([server], self.pools) for server in self.servers]
        assert client.delete("text", stale_policy=meta.StalePolicy(mark_stale_on_deletion_ttl=TTL))
        assert [node.get("text") for node in nodes] == [None, "won", "won"]
        early = meta.RecachePolicy(ttl=2 * TTL)
        assert [node.get("int", recache_policy=early) for node in nodes] == [None, 0, 0]
        lease = meta.LeasePolicy(ttl=TTL)
        value, token = nodes[0].get_or_lease_cas("lease", lease)
        assert value is None

        def compute(_seconds: float) -> None:
            assert nodes[0].set("lease", "computed", TTL, cas_token=token)

        assert nodes[1].get_or_lease("lease", lease, lease_wait_fn=compute) == "computed"


class Django(Library):
    def __init__(self) -> None:
        from django.conf import settings
        from django.contrib.sessions.backends.cache import SessionStore
        from django.core.cache import cache

        backend, options = {
            "django-pymemcache": ("PyMemcacheCache", PYMEMCACHE_OPTIONS),
            "django-pylibmc": ("PyLibMCCache", PYLIBMC_OPTIONS),
        }[NAME]
        backend = f"django.core.cache.backends.memcached.{backend}"
        default = {"BACKEND": backend, "LOCATION": SERVERS, "OPTIONS": options}
        settings.configure(CACHES={"default": default}, SECRET_KEY="test")
        self.client, self.session = cache, SessionStore

    def set(self, key: str) -> bool:
        # Django closes the connections between requests.
        self.client.close()
        # `cache.set` does not return whether it has succeeded.
        return self.client.set_many({self.session(key).cache_key: {"key": key}}, TTL) == []

    def get(self, key: str) -> bool:
        return self.session(key).get("key") == key

    def features(self) -> None:
        cache = self.client
        cache.clear()
        assert cache.set_many(VALUES) == [] and cache.get_many([*VALUES, "missing"]) == VALUES
        assert cache.add("new", 1, None) and cache.get_or_set("new", 2) == 1
        assert cache.incr("int", 2) == 9 and cache.decr("int", 10) == 0
        assert cache.touch("text", 40 * 86400) and cache.get("text") == VALUES["text"]
        assert cache.delete("new") and not cache.touch("new")
        # Django sends an expiry of -1, which the binary protocol cannot express.
        if NAME == "django-pymemcache":
            cache.set("int", 1, timeout=0)
            assert "int" not in cache

        session = self.session()
        session["cart"] = [1, 2]
        session.save()
        old = session.session_key
        session.cycle_key()
        new = session.session_key
        assert self.session(new)["cart"] == [1, 2] and not session.exists(old)
        session.flush()
        assert not session.exists(new)


library = {
    "pymemcache": Pymemcache,
    "python-memcached": PythonMemcached,
    "pylibmc-text": Pylibmc,
    "pylibmc-binary": Pylibmc,
    "meta-memcache": MetaMemcache,
    "django-pymemcache": Django,
    "django-pylibmc": Django,
}[NAME]()
for verb, *arguments in map(str.split, sys.stdin):
    if verb == "features":
        library.features()
        print("true", flush=True)
        continue
    try:
        print("true" if getattr(library, verb)(*arguments) else "false", flush=True)
    except Exception as error:
        print(repr(error), flush=True)
