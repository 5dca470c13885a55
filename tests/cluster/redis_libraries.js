// Libraries for Node.js, unmodified, against a cluster that loses its leader in between.
//
//     redis_libraries.js before PORT        takes a lock, counts requests
//     redis_libraries.js after PORT         finds both at the next leader
//     redis_libraries.js cache PORT         reads the key `copy` through a client-side cache: for
//                                           each line of input, until the key has that value
//
// Exits 1 at the first difference.

const assert = require("node:assert/strict");
const readline = require("node:readline");
const { setImmediate: nextTurn } = require("node:timers/promises");

const Redis = require("ioredis");
const { RateLimiterRedis } = require("rate-limiter-flexible");
const { BasicClientSideCache, createClient } = require("redis");
const { default: Redlock, Lock } = require("redlock");

const PATIENCE_MS = 60_000;
const phase = process.argv[2];
const address = { host: "127.0.0.1", port: Number(process.argv[3]) };

async function redlock(client) {
  const manager = new Redlock([client], { retryCount: 0 });
  if (phase === "before") {
    const lock = await manager.acquire(["gate"], 600_000);
    await client.set("gate:value", lock.value);
    return;
  }
  await assert.rejects(manager.acquire(["gate"], 1000), { name: "ExecutionError" });
  const held = new Lock(manager, ["gate"], await client.get("gate:value"), [], Infinity);
  await (await held.extend(600_000)).release();
  await manager.acquire(["gate"], 60_000);
}

async function rateLimiter(client) {
  const limiter = new RateLimiterRedis({ storeClient: client, points: 5, duration: 600 });
  for (const left of phase === "before" ? [4, 3, 2] : [1, 0]) {
    assert.equal((await limiter.consume("buyer")).remainingPoints, left);
  }
  if (phase === "after") {
    await assert.rejects(limiter.consume("buyer"), (refusal) => refusal.consumedPoints === 6);
  }
}

async function cache() {
  const clientSideCache = new BasicClientSideCache();
  const client = await createClient({ socket: address, RESP: 3, clientSideCache }).connect();
  for await (const value of readline.createInterface({ input: process.stdin })) {
    const deadline = Date.now() + PATIENCE_MS;
    while ((await client.get("copy")) !== value) {
      assert.ok(Date.now() < deadline, `the copy never became ${value}`);
      await nextTurn();
    }
    const hits = clientSideCache.stats().hitCount;
    assert.equal(await client.get("copy"), value);
    assert.equal(clientSideCache.stats().hitCount, hits + 1);
    console.log(value);
  }
  client.destroy();
}

async function scripts() {
  const client = new Redis(address);
  await redlock(client);
  await rateLimiter(client);
  client.disconnect();
}

phase === "cache" ? cache() : scripts();
