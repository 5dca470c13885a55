"""Drives py-consul. mod.rs describes the environment and the output."""

import os
from concurrent.futures import ThreadPoolExecutor

from consul import Check, Consul

assert "CONSUL_HTTP_ADDR" in os.environ
client, watcher = (Consul(verify=os.environ["CONSUL_CACERT"]) for _ in range(2))
kv, session, agent = client.kv, client.session, client.agent

assert kv.get("python/key")[1] is None
assert kv.put("python/key", b"\0\xff", cas=0, flags=2**64 - 1)
assert not kv.put("python/key", "other", cas=0)
index, item = kv.get("python/key")
assert (item["Value"], item["Flags"], item["ModifyIndex"]) == (b"\0\xff", 2**64 - 1, int(index))
assert kv.get("python/key", index=index, wait="10ms") == (index, item)
assert kv.put("python/a b/žluť", None)
assert kv.get("python/", keys=True, separator="/")[1] == ["python/a b/", "python/key"]
assert len(client.status.peers()) == 3

holder, waiter = (session.create(ttl=600, lock_delay=0, behavior="delete") for _ in range(2))
assert kv.put("python/lock", "holder", acquire=holder)

assert agent.service.register("python", tags=["v1"], meta={"a": "b"}, check=Check.ttl("10m"))
assert client.catalog.service("python", tag="v1")[1][0]["ServiceMeta"] == {"a": "b"}
index, instances = client.health.service("python", passing=True)
assert instances == []
query = {"index": index, "wait": "2m", "passing": True}
watch = ThreadPoolExecutor().submit(watcher.health.service, "python", **query)

input("ready for a failover\n")
assert agent.check.ttl_pass("service:python", "all is well")
assert [it["Service"]["ID"] for it in watch.result()[1]] == ["python"]
assert agent.checks()["service:python"]["Output"] == "all is well"
assert agent.service.deregister("python") and "python" not in agent.services()

assert session.renew(holder)["ID"] == holder
assert not kv.put("python/lock", "waiter", acquire=waiter)
assert session.destroy(holder) and session.info(holder)[1] is None
assert kv.put("python/lock", "waiter", acquire=waiter)

# py-consul omits its token from these requests.
client.http.session.headers["X-Consul-Token"] = client.token
assert agent.self()["Config"]["Datacenter"] == "dc1"
is_held = {"Verb": "check-session", "Key": "python/lock", "Session": waiter}
client.txn.put([{"KV": is_held}, {"KV": {"Verb": "delete-tree", "Key": "python/"}}])
assert kv.get("python/", recurse=True)[1] is None
print("done")
