"""Two Patroni members compete for the leader lock, through Patroni's own Consul driver."""

import os
from http.server import BaseHTTPRequestHandler, HTTPServer
from threading import Thread

import requests
from patroni.dcs.consul import Consul

CONFIG = {
    # Debian's python-consul cannot parse a URL in this variable.
    "url": os.environ.pop("CONSUL_HTTP_ADDR"),
    "cacert": os.environ["CONSUL_CACERT"],
    "token": os.environ["CONSUL_HTTP_TOKEN"],
    "namespace": "/service/",
    "scope": "db",
    "ttl": 600,
    "loop_wait": 1,
    "retry_timeout": 60,
    "register_service": True,
    "service_check_interval": "1s",
}


class RestApi(BaseHTTPRequestHandler):
    """The target of the members' HTTP checks."""

    def do_GET(self):
        self.send_response(200)
        self.end_headers()


def announce(dcs, role):
    address = f"127.0.0.1:{api.server_port}"
    urls = {"api_url": f"http://{address}/patroni", "conn_url": f"postgres://{address}/postgres"}
    assert dcs.touch_member({"role": role, "state": "running"} | urls)


def wait_for_primary(service_id):
    index, instances = None, []
    while [it["Service"]["ID"] for it in instances] != [service_id]:
        index, instances = a._client.health.service("db", index, tag="primary", passing=True)


api = HTTPServer(("127.0.0.1", 0), RestApi)
Thread(target=api.serve_forever, daemon=True).start()
a, b = (Consul(CONFIG | {"name": name}) for name in "ab")
assert a.initialize(sysid="1") and not b.initialize(sysid="2")
assert a.attempt_to_acquire_leader() and not b.attempt_to_acquire_leader()
announce(a, "primary")
announce(b, "replica")
wait_for_primary("db/a")
leader = a.get_cluster().leader

input("ready for a failover\n")
assert a.update_leader(None) and not b.attempt_to_acquire_leader()
# The first watch after a start returns at once. The second finds the lock unchanged.
assert b.watch(leader.index, 1) and not b.watch(leader.index, 1)

# A switchover: the leader deletes its lock.
assert a.delete_leader() and b.watch(leader.index, 60)
assert b.attempt_to_acquire_leader()
announce(a, "replica")
announce(b, "primary")
wait_for_primary("db/b")

# A failure: the leader moves its lock to a short session, and does not renew that.
assert b.get_cluster().leader.name == "b"
requests.put(
    f"{CONFIG['url']}/v1/agent/check/register?token={CONFIG['token']}",
    json={"Name": "shorter", "TTL": "3s", "Status": "passing"},
    verify=CONFIG["cacert"],
).raise_for_status()
b.set_ttl(4)
assert b.update_leader(None)
while not a.attempt_to_acquire_leader():
    if leader := a.get_cluster().leader:
        a.watch(leader.index, 60)
assert b.get_cluster().leader.name == "a"
# Patroni asks for 2 s, half of its TTL. The server doubles that.
assert a._client.agent.checks()["shorter"]["Status"] == "critical"
print("done")
