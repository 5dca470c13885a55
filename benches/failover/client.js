// Like client.py, for ioredis and node-redis. The first argument names the library.

const { setTimeout: pause } = require("node:timers/promises");
const { connect } = require("../../tests/cluster/failover/clients.js");

const [library, mode, servers, task, key] = process.argv.slice(2);
const [add, pop] = library === "ioredis" ? ["sadd", "blpop"] : ["sAdd", "blPop"];

/** @type {(error: unknown) => boolean} */
const isReply = (error) =>
  error instanceof Error && /^(Reply|Simple|Blob)Error$/.test(error.constructor.name);

/** @returns {Promise<never>} */
async function main() {
  const client = await connect(library, mode, servers);
  for (let number = 0; ; number++) {
    try {
      await (task === "write" ? client[add](key, String(number)) : client[pop](key, 2));
      console.log(`ok ${number} ${Date.now()}`);
    } catch (error) {
      console.log(`${isReply(error) ? "reply" : "error"} ${error}`);
    }
    await pause(5);
  }
}

main();
