// Like writer.py, for ioredis and node-redis. The cluster client of node-redis looks for a new
// master only from version 6 on, which `tests/run` installs as `redis6`.

const { readFileSync } = require("node:fs");
const { setTimeout: pause } = require("node:timers/promises");

const PAUSE_MS = 5;

const [library, mode, list, key] = process.argv.slice(2);
const servers = list.split(",").map((server) => {
  const [host, port] = server.split(":");
  return { host, port: Number(port) };
});
const password = process.env.PASSWORD;
const tls = process.env.CA && { ca: readFileSync(process.env.CA) };

// Both libraries report each lost connection as an event, which must have a listener.
const ignore = () => {};

function ioredis() {
  const Redis = require("ioredis");
  const login = { sentinelPassword: password, sentinelTLS: tls, enableTLSForSentinelMode: !!tls };
  const client = {
    standalone: () => new Redis({ ...servers[0], password, tls }),
    sentinel: () => new Redis({ sentinels: servers, name: "mymaster", password, tls, ...login }),
    cluster: () => new Redis.Cluster(servers, { redisOptions: { password, tls } }),
  }[mode]();
  client.on("error", ignore);
  return { add: (member) => client.sadd(key, member), members: () => client.smembers(key) };
}

async function nodeRedis() {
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
  return { add: (member) => client.sAdd(key, member), members: () => client.sMembers(key) };
}

async function main() {
  let isDone = false;
  process.stdin.resume().on("end", () => {
    isDone = true;
    // A client that waits for a dead server must not outlive its test.
    setTimeout(() => process.exit(1), 30_000);
  });
  const client = await { ioredis, "node-redis": nodeRedis }[library]();
  const acknowledged = [];
  let [errors, gap, last] = [0, 0, undefined];
  for (; !isDone; await pause(PAUSE_MS)) {
    const member = String(acknowledged.length + errors);
    try {
      await client.add(member);
    } catch (error) {
      console.error(`${key}: ${error}`);
      errors += 1;
      continue;
    }
    const now = performance.now();
    [gap, last] = [Math.max(gap, now - (last ?? now)), now];
    acknowledged.push(member);
  }
  const stored = new Set(await client.members());
  const lost = acknowledged.filter((member) => !stored.has(member)).length;
  const writes = acknowledged.length;
  console.log(`writes=${writes} gap_ms=${gap.toFixed(0)} errors=${errors} lost=${lost}`);
  process.exit(0);
}

main();
