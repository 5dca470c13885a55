"""etcd3 (gRPC) and etcd3gw (JSON), each connected to one follower."""

import sys

import etcd3
import etcd3gw

grpc = etcd3.client(*sys.argv[1].split(":"))
gateway = etcd3gw.client(*sys.argv[2].split(":"))

grpc.put("app/a", "1")
assert gateway.get("app/a") == [b"1"]
assert gateway.create("app/b", "2") and not gateway.create("app/b", "3")
assert grpc.replace("app/b", "2", "3") and not gateway.replace("app/b", "2", "4")
assert [value for value, _ in grpc.get_prefix("app/", sort_order="descend")] == [b"3", b"1"]
assert len(gateway.members()) == len(list(grpc.members)) == 3
assert grpc.status().leader

lease = gateway.lease(600)
gateway.put("app/leased", "x", lease=lease)
assert lease.keys() == [b"app/leased"]
lock = grpc.lock("job", ttl=600)
assert lock.acquire()

start = int(gateway.status()["header"]["revision"]) + 1
grpc_events, _ = grpc.watch_prefix("app/", start_revision=start)
gateway_events, cancel = gateway.watch_prefix("app/", start_revision=start)

print("ready for a failover")
input()
assert lease.refresh() == 600 and lock.is_acquired() and lock.release()
lease.revoke()
assert isinstance(next(grpc_events), etcd3.events.DeleteEvent)
assert next(gateway_events)["type"] == "DELETE"
with gateway.lock("job") as lock:
    assert lock.is_acquired()
cancel()
print("done")
