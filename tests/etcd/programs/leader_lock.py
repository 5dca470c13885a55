"""Two Patroni members compete for the leader lock, through Patroni's own etcd3 driver."""

import contextlib
import sys

from patroni.dcs.etcd3 import Etcd3
from patroni.exceptions import DCSError


def member(name):
    config = {"hosts": sys.argv[1:], "namespace": "/service/", "scope": "db", "name": name}
    dcs = Etcd3(config | {"ttl": 600, "loop_wait": 1, "retry_timeout": 60})
    assert dcs.touch_member({"role": "replica"})
    return dcs


def wait_for_leader(dcs, name):
    """Waits until the member's cache, which only its watch updates, shows this leader."""
    while True:
        with contextlib.suppress(DCSError):
            leader = dcs.get_cluster().leader
            if (leader and leader.name) == name:
                return
        dcs.watch(None, 0.1)


a, b = member("a"), member("b")
assert a.initialize(sysid="1") and not b.initialize(sysid="2")
assert a.attempt_to_acquire_leader() and not b.attempt_to_acquire_leader()
wait_for_leader(a, "a")
wait_for_leader(b, "a")

print("ready for a failover")
input()
assert a.update_leader(None) and not b.attempt_to_acquire_leader()

# A switchover: the leader deletes its lock.
wait_for_leader(a, "a")
assert a.delete_leader()
wait_for_leader(b, None)
assert b.attempt_to_acquire_leader()
wait_for_leader(a, "b")
wait_for_leader(b, "b")

# A failure: the leader stops renewing its lease.
b.set_ttl(2)
b.update_leader(None)
wait_for_leader(a, None)
assert a.attempt_to_acquire_leader()
wait_for_leader(b, "a")
print("done")
