// Like clients.py, for ioredis and node-redis. The cluster client of node-redis looks for a new
// master only from version 6 on, which `tests/install --all` installs as `redis6`.

const { readFileSync } = require("node:fs");

const password = process.env.PASSWORD;
const tls = process.env.CA && { ca: readFileSync(process.env.CA) };

// Both libraries report each lost connection as an event, which must have a listener.
const ignore = () => {};

function ioredis(mode, servers) {
  const Redis = require("ioredis");
  const login = { sentinelPassword: password, sentinelTLS: tls, enableTLSForSentinelMode: !!tls };
  const client = {
    standalone: () => new Redis({ ...servers[0], password, tls }),
    sentinel: () => new Redis({ sentinels: servers, name: "mymaster", password, tls, ...login }),
    // The default timeout of one second is too short for a loaded machine.
    cluster: () =>
      new Redis.Cluster(servers, { redisOptions: { password, tls }, slotsRefreshTimeout: 10_000 }),
  }[mode]();
  return client.on("error", ignore);
}

async function nodeRedis(mode, servers) {
  const redis = require("redis6");
  const options = { password, socket: tls ? { tls: true, ...tls } : {} };
  const at = (server) => ({ ...options, socket: { ...options.socket, ...server } });
  const client = {
    standalone: () => redis.createClient(at(servers[0])),
    sentinel: () =>
      redis.createSentinel({
        name: "mymaster",
        sentinelRootNodes: servers,
        nodeClientOptions: options,
        sentinelClientOptions: options,
      }),
    cluster: () => redis.createCluster({ rootNodes: servers.map(at), defaults: options }),
  }[mode]();
  await client.on("error", ignore).connect();
  return client;
}

exports.connect = async (library, mode, list) => {
  const servers = list.split(",").map((server) => {
    const [host, port] = server.split(":");
    return { host, port: Number(port) };
  });
  return { ioredis, "node-redis": nodeRedis }[library](mode, servers);
};
