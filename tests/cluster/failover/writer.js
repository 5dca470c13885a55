// Like writer.py, for ioredis and node-redis.

const { setTimeout: pause } = require("node:timers/promises");
const { connect } = require("./clients.js");

const PAUSE_MS = 5;

const [library, mode, servers, key] = process.argv.slice(2);
const [add, members] = library === "ioredis" ? ["sadd", "smembers"] : ["sAdd", "sMembers"];

async function main() {
  let isDone = false;
  process.stdin.resume().on("end", () => {
    isDone = true;
    // A client that waits for a dead server must not outlive its test.
    setTimeout(() => process.exit(1), 30_000);
  });
  const client = await connect(library, mode, servers);
  const acknowledged = [];
  let [errors, gap, last] = [0, 0, undefined];
  for (; !isDone; await pause(PAUSE_MS)) {
    const member = String(acknowledged.length + errors);
    try {
      await client[add](key, member);
    } catch (error) {
      console.error(`${key}: ${error}`);
      errors += 1;
      continue;
    }
    const now = performance.now();
    [gap, last] = [Math.max(gap, now - (last ?? now)), now];
    acknowledged.push(member);
  }
  const stored = new Set(await client[members](key));
  const lost = acknowledged.filter((member) => !stored.has(member)).length;
  const writes = acknowledged.length;
  console.log(`writes=${writes} gap_ms=${gap.toFixed(0)} errors=${errors} lost=${lost}`);
  process.exit(0);
}

main();
