// Drives memjs. mod.rs describes the arguments and the input.
const { deepStrictEqual: equal } = require("node:assert");
const readline = require("node:readline");
const memjs = require("memjs");

const password = process.env.TEST_PASSWORD;
const JSON_FLAG = 2;
const options = { expires: 600 };

/** Stores objects as JSON. A request's `extras` begin with the item's flags. */
const serializer = {
  /** @type {(opcode: number, value: string | object, extras: Buffer) => object} */
  serialize(opcode, value, extras) {
    if (typeof value === "string") return { value, extras };
    extras.writeUInt32BE(JSON_FLAG);
    return { value: JSON.stringify(value), extras };
  },
  /** @type {(opcode: number, value: Buffer, extras: Buffer) => object} */
  deserialize(opcode, value, extras) {
    const text = value.toString();
    return { value: extras.readUInt32BE() === JSON_FLAG ? JSON.parse(text) : text, extras };
  },
};

const client = memjs.Client.create(process.argv[3], {
  ...(password && { username: "app", password }),
  failover: true,
  timeout: 10,
  conntimeout: 10,
  serializer,
  logger: { log: console.error },
});

/** @type {(key: string) => Promise<unknown>} */
const get = async (key) => (await client.get(key)).value;

/** @type {Record<string, (key: string) => Promise<void>>} */
const verbs = {
  set: async (key) => equal(await client.set(key, { key }, options), true),
  get: async (key) => equal(await get(key), { key }),
  async features() {
    await client.flush();
    const keys = Array.from({ length: 50 }, (_, number) => `key-${number}`);
    await Promise.all(keys.map(verbs.set));
    await Promise.all(keys.map(verbs.get));
    equal(await client.add("new", "a", options), true);
    equal(await client.add("new", "a", options), false);
    equal(await client.replace("new", "b", options), true);
    equal(await client.replace("missing", "b", options), false);
    await client.append("new", "c");
    equal([await client.touch("new", 900), await client.touch("missing", 900)], [true, false]);
    equal([await get("new"), await client.delete("new"), await get("new")], ["bc", true, null]);
    equal((await client.increment("counter", 1, { initial: 5 })).value, 5);
    equal((await client.decrement("counter", 9, options)).value, 0);
    const stats = await new Promise((done) => client.stats((error, node, stats) => done(stats)));
    equal(stats.version.slice(0, 4), "1.6.");
  },
};

readline.createInterface({ input: process.stdin }).on("line", (line) => {
  const [verb, key] = line.split(" ");
  verbs[verb](key).then(
    () => console.log("true"),
    (error) => console.log(JSON.stringify(error.stack)),
  );
});
