// Ordinary mistakes end in an error or a warning. It starts its nodes from LATITUDE_BIN.

import assert from "node:assert/strict";
import { execFileSync, spawn } from "node:child_process";
import { once } from "node:events";
import { mkdtempSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";
import process from "node:process";
import { createInterface } from "node:readline";
import { after, afterEach, test } from "node:test";

import { connect, ops, parseVersion, text } from "latitude";
import * as testing from "latitude/testing";

const node = await testing.node();
const open = ({ url }) => connect(url, { timeoutMs: 60_000 });
const db = await open(node);
const warnings = [];
process.emitWarning = (warning) => warnings.push(warning);
const warned = (pattern) => assert.match(warnings.splice(0).join("\n"), pattern);
const append = (handle, key) => db.transaction(async (tx) => tx.put(handle, key, `${text(await tx.get(handle, key)) ?? ""}x`));

afterEach(async () => assert(!(await db.get("never")).exists));
after(() => db.close());

const HOUR = 3_600_000;

/** The value of a key, and the hours until its expiry. 0: it has none. */
async function state(key) {
  const { value, ttlMs } = await db.get(key);
  return [text(value), ttlMs ? Math.ceil(ttlMs / HOUR - 0.1) : 0];
}

test("a write can keep the expiry", async () => {
  // The level and the TTL of the handle must not apply.
  const weak = db.keyspace("default", { level: "causal", accept: ["eventual"], ttlMs: 9 * HOUR });
  const keep = { keepExpiry: true };
  const puts = (key) => [ops.put(key, "1", keep)];
  const writes = [
    (key) => weak.put(key, "1", keep),
    (key) => weak.putJson(key, 1, keep),
    async (key) => weak.compareAndSet(key, (await db.get(key)).version, "1", keep),
    (key) => weak.update(key, () => "1", keep),
    (key) => weak.batch(puts(key)),
    (key) => weak.transact([], puts(key)),
    (key) => db.commit([{ keyspace: weak, writes: puts(key) }]),
    (key) => db.transaction((tx) => tx.putJson(weak, key, 1, keep)),
  ];
  for (const [number, write] of writes.entries()) {
    await db.batch([ops.put(`${number}/expiring`, "", { ttlMs: 2 * HOUR }), ops.put(`${number}/lasting`, "")]);
    for (const [name, hours] of Object.entries({ expiring: 2, lasting: 0, new: 9 })) {
      await write(`${number}/${name}`);
      assert.deepEqual(await state(`${number}/${name}`), ["1", hours], `${number}/${name}`);
    }
  }
  await db.update("0/new", () => null, keep);
  assert.deepEqual(await state("0/new"), [undefined, 0]);

  await assert.rejects(db.put("never", "v", { ...keep, level: "causal" }), { reason: "LEVEL_NOT_FOR_CONDITION" });
  for (const mistake of [
    () => db.putIfAbsent("never", "v", keep),
    () => db.add("never", 1n, keep),
    () => db.batch(puts("never"), keep),
    () => db.transact([], puts("never"), keep),
    () => db.transaction((tx) => tx.put(db, "never", "v"), keep),
    () => db.keyspace("default", keep),
  ]) {
    await assert.rejects(async () => mistake(), /no option `keepExpiry`/);
  }
  assert.throws(() => ops.put("never", "v", { KEEPTTL: true }), /use `keepExpiry`/);
});

test("a transaction keeps the expiry of its earlier write", async () => {
  for (const [key, earlier, hours] of [
    ["expiring", ops.put("expiring", "", { ttlMs: 3 * HOUR }), 3],
    ["lasting", ops.put("lasting", ""), 0],
    ["deleted", ops.delete("deleted"), 9],
    ["kept", ops.put("kept", "", { keepExpiry: true, ttlMs: 3 * HOUR }), 2],
    ["new", ops.put("new", "", { keepExpiry: true, ttlMs: 3 * HOUR }), 3],
  ]) {
    if (key !== "new") await db.put(key, "", { ttlMs: 2 * HOUR });
    await db.transaction(async (tx) => {
      tx.write(db, earlier);
      tx.put(db, key, "last", { keepExpiry: true, ttlMs: 9 * HOUR });
      assert.deepEqual([text(await tx.get(db, key)), text((await tx.scan(db, key))[0].value)], ["last", "last"]);
    });
    assert.deepEqual(await state(key), ["last", hours], key);
  }
});

test("an add changes the integer in a register", async () => {
  await db.put("coins", "5", { ttlMs: 2 * HOUR });
  assert.equal((await db.keyspace("default", { level: "causal" }).add("coins", -7n)).sum, -2n);
  assert.deepEqual(await state("coins"), ["-2", 2]);
  await assert.rejects(db.add("coins", 1n, { level: "causal" }), { reason: "LEVEL_NOT_FOR_CONDITION" });
  const numbers = [-(2n ** 63n), 2n ** 63n - 1n, 42n];
  for (const value of [...numbers, `${2n ** 63n}`, "07", "+7", "7 ", "-", ""]) {
    await db.put("text", `${value}`);
    assert.equal((await db.get("text")).counter, numbers.includes(value) ? value : 0n);
  }
});

test("only handles of the same cluster work, and a stopped fixture is gone", async () => {
  const other = await testing.node();
  const [foreign, same] = [await open(other), await open(node)];
  await assert.rejects(append(foreign, "never"), /another cluster/);
  await assert.rejects(db.commit([{ keyspace: foreign, writes: [ops.put("never", "v")] }]), /another cluster/);
  await append(same, "shared");
  await other.stop();
  await assert.rejects(foreign.get("k", { timeoutMs: 100 }));
  for (const client of [foreign, same]) client.close();
});

test("a function that returns before its reads fails", async () => {
  for (const key of ["unread", "cached"]) {
    const forgotten = async (tx) => {
      for (let count = 0; count < 20; count++) await tx.get(db, key);
    };
    const work = async (tx) => {
      await tx.get(db, "cached");
      tx.put(db, "never", "v");
      forgotten(tx).catch(() => {});
    };
    await assert.rejects(db.transaction(work), /has returned/);
  }
  const leaked = await db.transaction((tx) => tx);
  assert.throws(() => leaked.put(db, "never", "v"), /has returned/);
});

test("a generator fails, unless it follows reads alone", async () => {
  const generator = function* () {};
  for (const work of [generator, async function* () {}, (tx) => generator(tx.put(db, "never", "v"))]) {
    await assert.rejects(db.transaction(work), /generator/);
  }
  await db.transaction(async (tx) => generator(await tx.get(db, "k")));
  await db.transaction(async (tx) => generator(await tx.getMany(db, [])));
});

test("promises are not tracked after a transaction", () => {
  // The test runner tracks them in this process.
  const program = `
    import { executionAsyncId } from "node:async_hooks";
    import { connect } from ${JSON.stringify(import.meta.resolve("latitude"))};
    const db = await connect("${node.url}", { timeoutMs: 60_000 });
    await db.transaction((tx) => tx.get(db, "k"));
    const id = executionAsyncId();
    await null;
    process.exit(Number(id !== executionAsyncId()));`;
  execFileSync(process.execPath, ["--input-type=module", "-e", program]);
});

test("a read cannot write, and survives the unawaited reads of a discarded run", async () => {
  await assert.rejects(db.read((view) => view.put(db, "never", "v")), /cannot write/);
  await db.ensureKeyspace("second");
  const second = db.keyspace("second");
  let runs = 0;
  const work = async (view) => {
    await view.get(db, "k");
    if (++runs === 1) await Promise.all([second.put("a", "1"), second.put("b", "2")]);
    const [a, b] = [view.get(second, "a"), view.get(second, "b")];
    return text(await a) + text(await b);
  };
  assert.equal(await db.read(work), "12");
});

test("an impossible scan warns or fails", async () => {
  for (const options of [{ limit: 0 }, { after: "z" }, { start: "a1", end: "a1" }]) await db.scan("a", options).next();
  warned(/^$/);
  await db.transaction((tx) => tx.scan(db, "", { start: "9", end: "1", reverse: true }));
  warned(/must be below/);
  await db.count("a", { end: "" });
  warned(/empty `end`/);
  await assert.rejects(db.scan("a", { limit: -1 }).next(), /whole number/);
});

test("nested writes are not repeated", async () => {
  const nest = (read, nested) =>
    db.transaction(async (tx) => {
      await tx.get(db, read);
      await append(db, nested);
      await db.put("hot", "v");
    });
  await assert.rejects(nest("never", "never"), /the outer one has read/);
  await assert.rejects(nest("hot", "log"), /would repeat.*repeatable/);
  await nest("cold", "log");
  warned(/separately/);
  assert.equal(text((await db.get("log")).value), "xx");
});

test("a lost transaction names the key", async () => {
  const work = (tx) => tx.getMany(db, ["warm", "hot"]).then(() => db.put("hot", "v")).then(() => tx.put(db, "never", "v"));
  await assert.rejects(db.transaction(work, { timeoutMs: 3000 }), /"hot" in keyspace/);
});

test("another placement warns, or fails outside its regions", async () => {
  const own = { [(await db.get("k")).receipt.region]: 1 };
  for (const place of [own, own, undefined]) await db.ensureKeyspace("placed", { place });
  warned(/^$/);
  await db.ensureKeyspace("placed", { place: { ...own, mars: 3 } });
  warned(/placement.*"mars":3/);
  for (const [name, place] of [["placed", { mars: 3 }], ["default", own]]) {
    await assert.rejects(db.ensureKeyspace(name, { place }), { reason: "KEYSPACE_EXISTS", message: /placement/ });
  }
});

test("a handle allows the levels that it accepts", async () => {
  const handle = db.keyspace("default", { accept: ["causal"] });
  for (const level of ["causal", "eventual"]) assert.equal((await handle.get("k", { level })).receipt.level, level);
  await assert.rejects(handle.get("k", { level: "causal", accept: ["strict"] }), /weaker/);
});

test("a version has the text of HTTP", async () => {
  for (const level of ["strict", "causal"]) {
    const tag = String((await db.put("tagged", "v", { level })).version);
    assert.equal(`${(await db.get("tagged")).version}`, tag);
    assert.equal((await globalThis.fetch(`http://${node.address}/v1/kv/default/tagged`)).headers.get("etag"), `"${tag}"`);
    assert((await db.compareAndSet("tagged", parseVersion(tag), "w")).applied);
  }
  const highest = "4398046511103.4194303@n4294967295#18446744073709551615";
  assert.equal(String(parseVersion(highest)), highest);
  ops.equals("tagged", highest);
  warned(/parseVersion/);
  for (const tag of ["", "1.0@n1", "4398046511104.0@n1#0", "1.4194304@n1#0", "1.0@n4294967296#0", `1.0@n1#${2n ** 64n}`]) {
    assert.throws(() => parseVersion(tag), /not a version/);
  }
});

test("a sliding login leaves the session as it is", async () => {
  const [logins, key] = [db.keyspace("default", { level: "causal" }), "login"];
  const user = logins.session();
  await user.put(key, "ada");
  const before = user.token;
  assert(await logins.session(user.token).touch(key, 1_800_000));
  assert.equal(user.token, before);
});

test("the options that version 0.2.0 ignored only warn", async () => {
  const config = { url: node.url, keyspace: "shop", timeoutMs: 60_000 };
  (await connect(config.url, config)).close();
  warned(/`url` has no effect on `connect`/);
  const item = { key: "item/1", value: "v", ttlMs: 600_000 };
  await db.batch([ops.put(item.key, item.value, item)]);
  const entry = await db.get(item.key);
  await db.transact([], [ops.put("item/2", entry.value, entry)]);
  assert((await db.get("item/2")).ttlMs > 0);
  warned(/`key` has no effect on `put`/);
  assert.equal(await db.count("item/", { limit: 1 }), 2);
  warned(/`limit`/);
  await (await db.tryLock("job", { waitMs: 1, ttlMs: 60_000 })).release();
  warned(/`waitMs`/);
  await db.keyspace("default", { signal: globalThis.AbortSignal.abort() }).get("k");
  warned(/`signal`/);
});

test("a Unix time as a TTL is named as the cause", async () => {
  await assert.rejects(async () => db.put("k", "v", { ttlMs: Date.now() + 1000 }), /looks like a Unix time/);
});

test("an option that would change the data is rejected, and so is a misspelt one", async () => {
  for (const name of ["ttl", "ttlSeconds", "expiresIn", "least", "ifAbsent", "keyspace"]) {
    assert.throws(() => ops.put("never", "v", { [name]: 1 }), /has no option/);
  }
  for (const name of ["minimum", "maximum"]) assert.throws(() => ops.add("never", 1n, { [name]: 0n }), /use `(least|most)`/);
  for (const name of ["ca", "cert", "tls", "ssl"]) await assert.rejects(connect(node.url, { [name]: "ca.crt" }), /without TLS/);
  (await connect(node.url, { ca: "", cert: null, tls: undefined, ssl: false, timeoutMs: 60_000 })).close();
  await assert.rejects(db.delete("k", { where: "/a>1" }), /has no option/);
  await assert.rejects(db.put("never", "v", { levl: "causal" }), /has no option/);
});

/** Starts a node with certificates for the test `t`, and returns the URL of its user `root`. */
async function startWithTls(t) {
  const program = process.env.LATITUDE_BIN || "latitude";
  const cwd = mkdtempSync(join(tmpdir(), "latitude-"));
  const options = { cwd, env: { PATH: process.env.PATH }, stdio: ["ignore", "ignore", "pipe"] };
  for (const words of ["certs init", "certs node 127.0.0.1 --out node", "certs client root"]) {
    execFileSync(program, words.split(" "), options);
  }
  const child = spawn(program, ["start", "--listen=127.0.0.1:0", "--log-format=json", "--store=store", "--certs=node"], options);
  const closed = once(child, "close");
  t.after(async () => {
    child.kill("SIGKILL");
    await closed;
    rmSync(cwd, { recursive: true });
  });
  const address = await new Promise((resolve, reject) => {
    createInterface(child.stderr)
      .on("line", (line) => line.includes('"message":"listening"') && resolve(JSON.parse(line).address))
      .on("close", () => reject(new Error("the node did not start")));
  });
  return `latitude://${address}?ca=${cwd}/certs/ca.crt&cert=${cwd}/certs/client.root.crt`;
}

test("an option that asks for TLS is not rejected if the connection has TLS", async (t) => {
  const url = await startWithTls(t);
  const secure = await connect(url, { ca: "ca.crt", cert: "root.crt", tls: true, ssl: true, timeoutMs: 60_000 });
  assert(!(await secure.get("k").finally(() => secure.close())).exists);
});
