// A BullMQ application. `bullmq_jobs.js FIRST LAST` enqueues the jobs with these numbers, and
// `bullmq_jobs.js` is the worker.

const assert = require("node:assert");
const { Queue, QueueEvents, Worker } = require("bullmq");
const Redis = require("ioredis");

const connection = { url: process.env.REDIS_URL };
const concurrency = Number(process.env.CONCURRENCY ?? 1);

async function enqueue(first, last) {
  const queue = new Queue("jobs", { connection });
  const events = new QueueEvents("jobs", { connection, lastEventId: "0" });
  const jobs = [];
  for (let number = first; number <= last; number++) {
    const options = [{}, { priority: 1 }, { delay: 1 }][number % 3];
    jobs.push(queue.add("record", { number, payload: process.env.PAYLOAD }, options));
    await jobs.at(-concurrency);
  }
  const added = await Promise.all(jobs);
  // A worker runs during the second phase. Events are read with a blocking XREAD.
  for (const job of first > 0 ? added : []) {
    assert.strictEqual(await job.waitUntilFinished(events), 1);
  }
  await Promise.all([queue.close(), events.close()]);
}

if (process.argv.length > 2) {
  enqueue(...process.argv.slice(2).map(Number));
} else {
  const redis = new Redis(connection.url);
  new Worker("jobs", (job) => redis.sadd("done", job.data.number), { connection, concurrency });
}
