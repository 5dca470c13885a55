"""Connects redis-py and valkey-glide.

The variables PASSWORD and CA (a file) switch on authentication and TLS. All other options of the
library keep their defaults.
"""

import os

password, ca = os.environ.get("PASSWORD"), os.environ.get("CA")


def redis_py(mode, servers):
    import redis

    options = {"password": password, **({"ssl": True, "ssl_ca_certs": ca} if ca else {})}
    if mode == "sentinel":
        return redis.Sentinel(servers, sentinel_kwargs=options, **options).master_for("mymaster")
    if mode == "cluster":
        nodes = [redis.cluster.ClusterNode(*server) for server in servers]
        return redis.RedisCluster(startup_nodes=nodes, **options)
    return redis.Redis(*servers[0], **options)


def valkey_glide(mode, servers):
    import glide_sync as glide

    assert mode == "cluster"
    tls = ca and glide.TlsAdvancedConfiguration(root_pem_cacerts=open(ca, "rb").read())
    config = glide.GlideClusterClientConfiguration(
        [glide.NodeAddress(*server) for server in servers],
        use_tls=bool(ca),
        credentials=password and glide.ServerCredentials(password),
        # The defaults of 250 ms and 2 s are too short for a loaded machine.
        request_timeout=5000,
        advanced_config=glide.AdvancedGlideClusterClientConfiguration(30_000, tls),
    )
    return glide.GlideClusterClient.create(config)


def connect(library, mode, servers):
    """`mode` is standalone, sentinel or cluster, and `servers` is HOST:PORT,..."""
    servers = [(host, int(port)) for host, port in (it.split(":") for it in servers.split(","))]
    return {"redis-py": redis_py, "valkey-glide": valkey_glide}[library](mode, servers)
