// npm's etcd3, connected to all nodes.

const assert = require('node:assert/strict');
const { once } = require('node:events');
const { Etcd3, EtcdLockFailedError } = require('etcd3');

// The library opens its circuit breaker only after several failures on a dead node.
async function retry(call) {
  for (;;) {
    try {
      return await call();
    } catch (error) {
      if (error.constructor.name !== 'GRPCUnavailableError' && !error.isBrokenCircuitError) throw error;
    }
  }
}

async function main() {
  // The watch begins at the first host, which is the leader.
  const client = new Etcd3({ hosts: process.argv.slice(2).reverse() });
  const watcher = await client.watch().prefix('app/').create();
  const seen = [];
  watcher.on('put', (kv) => seen.push(kv.value.toString()));

  await client.put('app/a').value('1');
  await client.stm().transact(async (tx) => tx.put('app/a').value((await tx.get('app/a').number()) + 1));
  await client.lease(600, { autoKeepAlive: false }).put('app/b').value('3');
  assert.deepEqual(await client.getAll().prefix('app/').strings(), { 'app/a': '2', 'app/b': '3' });
  await client.lock('job').ttl(600).do(() => assert.rejects(client.lock('job').acquire(), EtcdLockFailedError));
  const campaign = client.election('primary', 600).campaign('first');
  await once(campaign, 'elected');
  assert.equal((await client.election('primary').observe()).leader(), 'first');
  await campaign.resign();

  console.log('ready for a failover');
  await once(process.stdin, 'data');
  await retry(() => client.if('app/c', 'Create', '==', 0).then(client.put('app/c').value('4')).commit());
  while (seen.length < 4) await once(watcher, 'put');
  assert.deepEqual(seen, ['1', '2', '3', '4']);
  console.log('done');
}

main();
