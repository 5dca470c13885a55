"""Adds the numbers 0, 1, ... to a set until standard input ends, and then prints a report.

    writer.py redis-py|valkey-glide standalone|sentinel|cluster HOST:PORT,... KEY

The variables PASSWORD and CA (a file) switch on authentication and TLS. All other options of the
library keep their defaults.
"""

import os
import select
import sys
import time

PAUSE_S = 0.005

library, mode, servers, key = sys.argv[1:]
servers = [(host, int(port)) for host, port in (it.split(":") for it in servers.split(","))]
password, ca = os.environ.get("PASSWORD"), os.environ.get("CA")


def redis_py():
    import redis

    options = {"password": password, **({"ssl": True, "ssl_ca_certs": ca} if ca else {})}
    if mode == "sentinel":
        client = redis.Sentinel(servers, sentinel_kwargs=options, **options).master_for("mymaster")
    elif mode == "cluster":
        nodes = [redis.cluster.ClusterNode(*server) for server in servers]
        client = redis.RedisCluster(startup_nodes=nodes, **options)
    else:
        client = redis.Redis(*servers[0], **options)
    return client, lambda member: client.sadd(key, member)


def valkey_glide():
    import glide_sync as glide

    tls = ca and glide.TlsAdvancedConfiguration(root_pem_cacerts=open(ca, "rb").read())
    config = glide.GlideClusterClientConfiguration(
        [glide.NodeAddress(*server) for server in servers],
        use_tls=bool(ca),
        credentials=password and glide.ServerCredentials(password),
        # The defaults of 250 ms and 2 s are too short for a loaded machine.
        request_timeout=5000,
        advanced_config=glide.AdvancedGlideClusterClientConfiguration(30_000, tls),
    )
    client = glide.GlideClusterClient.create(config)
    return client, lambda member: client.sadd(key, [member])


client, add = {"redis-py": redis_py, "valkey-glide": valkey_glide}[library]()
acknowledged, errors, gap, last = set(), 0, 0.0, None
while not select.select([sys.stdin], [], [], PAUSE_S)[0]:
    member = str(len(acknowledged) + errors).encode()
    try:
        add(member)
    except Exception as error:
        print(f"{key}: {error!r}", file=sys.stderr)
        errors += 1
        continue
    now = time.monotonic()
    gap, last = max(gap, now - (last or now)), now
    acknowledged.add(member)
lost = len(acknowledged - set(client.smembers(key)))
print(f"writes={len(acknowledged)} gap_ms={gap * 1000:.0f} errors={errors} lost={lost}")
