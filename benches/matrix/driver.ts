// The TypeScript SDK or ioredis, according to the URL in the argument. `external` in driver.py describes the protocol.
import { createInterface } from "node:readline";
import { setTimeout as sleep } from "node:timers/promises";
import { type ChainableCommander, Redis } from "ioredis";
import { type Client, connect, ops } from "latitude";

interface Job {
  feature: string;
  keyspace: string;
  prefix: string;
  keys: [string, ...string[]];
  value: string;
  elements: string[];
  callers: number;
  seconds: number;
  position: string;
}
type Operations = Record<string, () => Promise<number | boolean>>;

const RATE = 1_000_000;
const LOCK_MS = 10_000;
const UNLOCK = "return redis.call('get', KEYS[1]) == ARGV[1] and redis.call('del', KEYS[1]) or 0";

function count(expected: Buffer, values: (Uint8Array | null | undefined)[]): number {
  return values.filter((value) => value && expected.equals(value)).length;
}

function ours(client: Client, job: Job): Operations {
  const { keys, prefix } = job;
  const [db, key, value] = [client.keyspace(job.keyspace), keys[0], Buffer.from(job.value)];
  const add = async () => (await db.add(key, 1n)).applied;
  async function read(entries: AsyncIterable<{ value?: Uint8Array }>) {
    const values = [];
    for await (const entry of entries) if (values.push(entry.value) === keys.length) break;
    return count(value, values);
  }
  return {
    get: async () => count(value, [(await db.get(key)).value]),
    put: async () => (await db.put(key, value)).applied,
    keep_expiry: async () => (await db.put(key, value, { keepExpiry: true })).applied,
    batch: async () => (await db.batch(keys.map((key) => ops.put(key, value)))).filter((r) => "applied" in r).length,
    get_many: async () => count(value, (await db.getMany(keys)).map((entry) => entry.value)),
    scan: () => read(db.scan(prefix)),
    transaction: () =>
      db.transaction(async (tx) => {
        const entries = await tx.getMany(db, keys);
        for (const key of keys) tx.put(db, key, value);
        return entries.filter((entry) => entry.value).length;
      }),
    counter_add: add,
    register_add: add,
    contains: () => db.setContains(key, job.elements.at(-1) ?? ""),
    lock: () => client.withLock(key, { ttlMs: LOCK_MS }, (guard) => Promise.resolve(guard.held)),
    rate_limit: async () => (await db.take(key, RATE, { perMs: 1000 })).allowed,
    watch: () => read(db.watch(prefix, { initial: true })),
    every_change: () => read(db.watch(prefix, { everyChange: true, position: job.position })),
    delete_prefix: async () => Number(await db.deletePrefix(prefix)),
  };
}

function peer(db: Redis, job: Job): Operations {
  const { keys, prefix } = job;
  const [key, value] = [keys[0], Buffer.from(job.value)];
  const add = async () => (await db.incr(key)) > 0;
  async function putAll(pipeline: ChainableCommander) {
    for (const key of keys) pipeline.set(key, value);
    return (await pipeline.exec())?.filter(([error]) => !error).length ?? 0;
  }
  async function watch() {
    return count(value, (await db.xrangeBuffer(`${prefix}changes`, "-", "+")).map(([, fields]) => fields[1]));
  }
  return {
    get: async () => count(value, [await db.getBuffer(key)]),
    put: async () => (await db.set(key, value)) === "OK",
    keep_expiry: async () => (await db.set(key, value, "KEEPTTL")) === "OK",
    batch: () => putAll(db.pipeline()),
    get_many: async () => count(value, await db.mgetBuffer(keys)),
    scan: async () => count(value, await db.mgetBuffer(await db.zrange(prefix, "0", "-1"))),
    async transaction() {
      await db.watch(keys);
      await db.mgetBuffer(keys);
      return putAll(db.multi());
    },
    counter_add: add,
    register_add: add,
    contains: () => db.sismember(key, job.elements.at(-1) ?? ""),
    async lock() {
      const holder = crypto.randomUUID();
      while (!(await db.set(`${prefix}lock`, holder, "PX", LOCK_MS, "NX"))) await sleep(1);
      return Number(await db.eval(UNLOCK, 1, `${prefix}lock`, holder));
    },
    async rate_limit() {
      const replies = await db.multi().incr(`${prefix}taken`).expire(`${prefix}taken`, 1, "NX").exec();
      return Number(replies?.[0]?.[1]) <= RATE;
    },
    watch,
    every_change: watch,
    delete_prefix: async () => (await db.del([prefix, ...(await db.zrange(prefix, "0", "-1"))])) - 1,
  };
}

const url = process.argv[2] ?? "";
const client = url.startsWith("redis:") ? new Redis(url) : await connect(url, { timeoutMs: 60_000 });
const operations = (job: Job) => (client instanceof Redis ? peer(client, job) : ours(client, job));
const reply = (message: unknown) => console.log(JSON.stringify(message));

let job = { keyspace: "default", keys: [""], value: "" } as unknown as Job;
let calls = operations(job);
reply(Object.keys(calls));
for await (const line of createInterface(process.stdin)) {
  const message = JSON.parse(line) as Job | "start";
  if (message !== "start") {
    [job, calls] = [message, operations(message)];
    reply("ready");
    continue;
  }
  const [call, until] = [calls[job.feature]!, process.uptime() + job.seconds];
  let [made, total] = [0, 0];
  const repeat = async () => {
    do {
      const result = Number(await call());
      total += result;
      made += 1;
    } while (process.uptime() < until);
  };
  await Promise.all(Array.from({ length: job.callers }, repeat));
  reply([made, total]);
}
process.exit();
