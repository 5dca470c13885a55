// Drives Node's `consul`. mod.rs describes the environment and the output.
const { deepStrictEqual: equal, rejects } = require("node:assert");
const { on, once } = require("node:events");
const { readFileSync } = require("node:fs");
const Consul = require("consul");

const consul = new Consul({
  baseUrl: `${process.env.CONSUL_HTTP_ADDR}/v1`,
  ca: readFileSync(process.env.CONSUL_CACERT),
  defaults: { token: process.env.CONSUL_HTTP_TOKEN },
});
const { agent, catalog, health, kv, session, transaction } = consul;

/** Returns a function that awaits the next change. The short waits must not count as changes. */
function watch(method, options) {
  const watcher = consul.watch({ method, options: { ...options, wait: "100ms", timeout: "60s" } });
  const changes = on(watcher, "change");
  return async () => (await changes.next()).value[0];
}

async function main() {
  const key = "node/key";
  const nextItem = watch(kv.get, { key });
  equal(await nextItem(), undefined);
  equal(await kv.set(key, "žluť", { cas: 0 }), true);
  equal((await nextItem()).Value, "žluť");
  equal(await kv.keys("node/"), [key]);
  await rejects(kv.set("other", "1"), { statusCode: 403 });
  const create = [{ KV: { Verb: "cas", Key: key, Index: 0 } }];
  await rejects(transaction.create(create), { statusCode: 409 });

  const check = { ttl: "10m", status: "passing" };
  await agent.service.register({ name: "node", tags: ["v1"], check });
  equal((await catalog.service.list()).node, ["v1"]);
  const nextInstances = watch(health.service, { service: "node", passing: true });
  equal((await nextInstances())[0].Node.Address, "127.0.0.1");
  const { ID } = await session.create({ checks: ["service:node"], behavior: "delete" });
  equal(await kv.set(key, "held", { acquire: ID }), true);
  equal((await nextItem()).Session, ID);

  console.log("ready for a failover");
  await once(process.stdin, "data");
  equal((await session.renew(ID))[0].ID, ID);
  // The critical check ends the session, which deletes its key.
  await agent.check.fail("service:node");
  equal(await nextInstances(), []);
  equal(await nextItem(), undefined);
  equal((await transaction.create(create)).Results[0].KV.Key, key);
  console.log("done");
  process.exit();
}

main();
