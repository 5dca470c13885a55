// Like counter.py, for ioredis, node-redis and BullMQ.

const { setTimeout: pause } = require("node:timers/promises");
const { connect } = require("../failover/clients.js");

const [library, servers, ...keys] = process.argv.slice(2);
// A job runs several long scripts.
const PAUSE_MS = library === "bullmq" ? 50 : 5;

// Each key names a queue. An increment runs one job, whose id BullMQ takes from INCR.
async function bullmq() {
  const { Queue, QueueEvents, Worker } = require("bullmq");
  const connection = await connect("ioredis", "cluster", servers);
  // A job that a killed leader has handed out runs again when its lock expires.
  const recovery = { lockDuration: 2000, stalledInterval: 1000, maxStalledCount: 100 };
  const open = (name) => {
    const parts = [
      new Queue(name, { connection }),
      new QueueEvents(name, { connection, lastEventId: "0" }),
      new Worker(name, async () => {}, { connection, ...recovery }),
    ];
    return parts.map((part) => part.on("error", (error) => console.error(`${name}: ${error}`)));
  };
  const queues = new Map(keys.map((key) => [key, open(key)]));
  return async (key) => {
    const [queue, events] = queues.get(key);
    const job = await queue.add("nothing", {});
    await job.waitUntilFinished(events);
    return Number(job.id);
  };
}

async function plain() {
  const client = await connect(library, "cluster", servers);
  return (key) => client.incr(key);
}

const emptyReport = () => ({ writes: 0, gap_ms: 0, errors: 0, lost: 0, repeated: 0 });
const counts = new Map(keys.map((key) => [key, 0]));
let report = emptyReport();

async function incrementUntilAcknowledged(increment, key) {
  const start = performance.now();
  let [count, attempts] = [undefined, 0];
  while (count === undefined) {
    await pause(PAUSE_MS);
    attempts += 1;
    count = await increment(key).catch((error) => {
      if (attempts === 1) console.error(`${key}: ${error}`);
    });
  }
  report.writes += 1;
  report.gap_ms = Math.max(report.gap_ms, Math.round(performance.now() - start));
  report.errors += attempts - 1;
  report.lost += Math.max(0, counts.get(key) + 1 - count);
  report.repeated += Math.max(0, count - counts.get(key) - attempts);
  counts.set(key, count);
}

async function main() {
  let requests = 0;
  process.stdin.on("data", () => (requests += 1)).on("end", () => process.exit(0));
  const increment = await (library === "bullmq" ? bullmq() : plain());
  for (;;) {
    const isAsked = requests > 0;
    for (const key of keys) await incrementUntilAcknowledged(increment, key);
    if (isAsked) {
      console.log(...Object.entries(report).map((pair) => pair.join("=")));
      [report, requests] = [emptyReport(), requests - 1];
    }
  }
}

main();
