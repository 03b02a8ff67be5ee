// Tests of `latitude/express` on one node, which starts from LATITUDE_BIN.

import assert from "node:assert/strict";
import { execFile } from "node:child_process";
import { once } from "node:events";
import { readFileSync } from "node:fs";
import { createServer as createHttpServer } from "node:http";
import { createRequire } from "node:module";
import { connect as connectTcp, createServer } from "node:net";
import process from "node:process";
import { Readable } from "node:stream";
import { after, describe, mock, test } from "node:test";
import { clearInterval, setInterval } from "node:timers";
import { promisify } from "node:util";

import { Client, connect, LatitudeError } from "latitude";
import { LatitudeStore } from "latitude/express";
import { KeyvLatitude } from "latitude/keyv";
import * as testing from "latitude/testing";

import { Browser, call, eventually, LOGIN, PATIENT_MS, SECRET, start, TOKEN } from "./site.mjs";

const DAY_MS = 86_400_000;
const [node, otherNode] = await Promise.all([testing.node(), testing.node()]);
const { url } = node;
const db = await connect(`${url}/logins`, { timeoutMs: PATIENT_MS, level: "causal" });
const toStop = [() => db.close()];
after(async () => {
  for (const stop of toStop) await stop();
  await Promise.all([node.stop(), otherNode.stop()]);
});

async function open(options, addRoutes, storeOptions) {
  const site = await start({ url, valueLimit: 2000, ...storeOptions }, options, addRoutes);
  toStop.push(site.stop);
  return site;
}

async function loggedIn(site) {
  const user = new Browser();
  await user.sees(site, "/login/ada", "ada");
  return user;
}

const keysOf = (id) => db.getMany([`${id}/alive`, `${id}/data`]);

/** Both keys expire in `ttlMs`, or up to an hour earlier. */
async function assertTtl(id, ttlMs) {
  for (const key of await keysOf(id)) {
    assert(key.exists && (ttlMs ? key.ttlMs > ttlMs - DAY_MS / 24 && key.ttlMs < ttlMs + 5000 : !key.ttlMs), `${key.ttlMs}`);
  }
}

/** A loopback port that leads to the node of the last call of `leadTo`, if any. */
async function gate() {
  const sockets = new Set();
  let target;
  const server = createServer((socket) => {
    if (!target) return socket.destroy();
    const [host, port] = target.address.split(":");
    const upstream = connectTcp(Number(port), host);
    for (const end of [socket, upstream]) sockets.add(end.on("error", () => {}));
    socket.pipe(upstream).pipe(socket);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const leadTo = (next) => {
    target = next;
    sockets.forEach((socket) => socket.destroy());
  };
  toStop.push(() => (leadTo(undefined), server.close()));
  return { url: `latitude://127.0.0.1:${server.address().port}`, leadTo };
}

const site = await open();
await loggedIn(site);

test("a token reaches the client only with a signature of the site", async () => {
  const user = await loggedIn(site);
  const [token, signature] = user.cookies.get(TOKEN).split(".");
  const other = (await loggedIn(await open({ secret: "another secret" }))).cookies.get(TOKEN);
  const rotated = await open({ secret: ["a new secret", SECRET] });
  const sessions = mock.method(Client.prototype, "session");
  const tokenFor = async (server, value) => {
    sessions.mock.resetCalls();
    await new Browser([...user.cookies, [TOKEN, value]]).sees(server, "/", "ada");
    return sessions.mock.calls[0].arguments[0];
  };
  for (const forged of [token, `${token}.`, `A${token}.${signature}`, `${token}.${signature}A`, other, "%ff.\xe9", "."]) {
    assert.equal(await tokenFor(site, forged), "");
  }
  for (const server of [site, rotated]) assert.notEqual(await tokenFor(server, `${token}.${signature}`), "");
  sessions.mock.restore();
});

// The token in the cookie would lack a second write.
test("express-session does not repeat a save", async () => {
  const user = await loggedIn(site);
  const [batches, puts] = ["batch", "put"].map((name) => mock.method(Client.prototype, name).mock);
  const calls = () => [batches.callCount(), puts.callCount()];
  await user.sees(site, "/add/tea", "ada tea");
  assert.deepEqual(calls(), [1, 1]);
  // A logout and a create.
  await user.sees(site, "/login/bob", "bob");
  assert.deepEqual(calls(), [3, 1]);
  mock.restoreAll();
});

test("logins have the level of the URL, but at least causal", async (t) => {
  for (const [query, level] of [["", "causal"], ["?level=eventual", "causal"], ["?level=sequential", "sequential"], ["?level=strict", "strict"]]) {
    const chosen = await open({}, undefined, { url: url + query });
    const user = await loggedIn(chosen);
    const puts = t.mock.method(Client.prototype, "put").mock;
    await user.sees(chosen, "/add/tea", "ada tea");
    assert.equal((await puts.calls[0].result).receipt.level, level);
    puts.restore();
    const old = user.copy();
    await user.sees(chosen, "/logout", "bye");
    await old.sees(chosen, "/", "anonymous");
  }
});

describe("a blocked token", () => {
  /** Until the end of the test, the method fails in every session that has a token. */
  function block(t, name) {
    const original = Client.prototype[name];
    t.mock.method(Client.prototype, name, function (...args) {
      return this.token ? Promise.reject(new LatitudeError("REPLICA_BEHIND", "")) : original.apply(this, args);
    });
  }

  for (const [step, method] of [["load", "getMany"], ["save", "batch"]]) {
    test(`fails a ${step} and keeps both cookies, but allows a logout and a new login`, async (t) => {
      const lenient = await open({ rolling: true, endsLogin: (req) => req.url.startsWith("/log") });
      const [user, leaver, changer] = [await loggedIn(site), await loggedIn(site), await loggedIn(site)];
      block(t, method);
      await user.sees(lenient, "/add/tea", "500 REPLICA_BEHIND");
      assert.deepEqual(user.received, []);
      await leaver.sees(lenient, "/logout", "bye");
      await changer.sees(lenient, "/login/bob", "bob");
      t.mock.restoreAll();
      await user.sees(site, "/", "ada");
      await changer.sees(site, "/", "bob");
    });
  }

  test("outlasts a failed reload that the handler ignores", async (t) => {
    const reloading = await open({}, (app) => app.get("/reload", (req, res) => (block(t, "getMany"), req.session.reload(() => res.send("ok")))));
    const user = await loggedIn(site);
    await user.sees(reloading, "/reload", "ok");
    assert.deepEqual(user.received, []);
  });

  test("is given up if all users share it", async (t) => {
    const { id } = await loggedIn(site);
    const run = (method, ...args) => promisify(site.store[method]).call(site.store, ...args);
    await run("set", "shared", { cookie: {} });
    block(t, "getMany");
    assert.equal((await run("get", id)).user, "ada");
    await assert.rejects(run("get", "elsewhere"), { reason: "REPLICA_BEHIND" });
  });
});

describe("on one node", { concurrency: true, timeout: 240_000 }, () => {
  test("the cookies of another cluster are no login, and do not prevent one", async () => {
    const [user, other] = [await loggedIn(site), await open({}, undefined, { url: otherNode.url })];
    await user.copy().sees(other, "/login/bob", "bob");
    await user.sees(other, "/", "anonymous");
    assert(!user.cookies.has(TOKEN));
  });

  test("a site starts during an outage, which is an error and never a logout", async () => {
    const [user, { url, leadTo }] = [await loggedIn(site), await gate()];
    const cutOff = await open({ saveUninitialized: true }, undefined, { url, timeoutMs: undefined });
    const fails = async (browser, path, keepsLogin) => {
      assert.match(await browser.get(cutOff, path), /^500 [A-Z_]+$/);
      assert.equal(browser.cookies.has(LOGIN), keepsLogin);
    };
    await Promise.all([fails(user, "/", true), fails(new Browser(), "/", false)]);
    assert.deepEqual(user.received, []);
    leadTo(node);
    await eventually(() => user.sees(cutOff, "/", "ada"));
    leadTo(undefined);
    await Promise.all([fails(user, "/", true), fails(user.copy(), "/logout", false)]);
    leadTo(node);
    await eventually(() => user.sees(cutOff, "/", "ada"));
  });

  test("the adapters follow a restore into another cluster, and fail until it is finished", async () => {
    const { url, leadTo } = await gate();
    leadTo(node);
    const [moved, cache] = [await open({}, undefined, { url: `${url}/moved`, timeoutMs: undefined }), new KeyvLatitude(`${url}/moved-cache`)];
    const target = await connect(otherNode.url, { timeoutMs: PATIENT_MS });
    const unused = new KeyvLatitude({ url: `${url}/unused`, timeoutMs: PATIENT_MS });
    toStop.push(() => (target.close(), cache.disconnect(), unused.disconnect()));
    const user = await eventually(() => loggedIn(moved));
    await eventually(() => cache.set("k", "v"));
    const bothFail = async (message) => {
      const pageFails = () => user.sees(moved, "/", "500 KEYSPACE_UNKNOWN");
      await Promise.all([eventually(pageFails), eventually(() => assert.rejects(cache.get("k"), { reason: "KEYSPACE_UNKNOWN", message }))]);
      assert.deepEqual(user.received, []);
    };
    leadTo(otherNode);
    await assert.rejects(unused.get("k"), { reason: "KEYSPACE_UNKNOWN" });
    // The second round follows a failed attempt to connect.
    for (let round = 0; round < 2; round++) await bothFail(/lacks the keyspace/);
    // These are the steps of `latitude restore`. Each `createKeyspace` fails if an adapter has created that keyspace.
    const progress = "restore.00000000000000ab";
    for (const name of [progress, "restore.orders", "moved", "moved-cache"]) await target.createKeyspace(name);
    await bothFail(/unfinished restore/);
    for (const name of ["moved", "moved-cache"]) {
      for await (const { key, value } of db.keyspace(name).scan()) await target.keyspace(name).put(key, value);
    }
    await target.dropKeyspace(progress);
    const page = await eventually(async () => {
      const text = await user.get(moved);
      assert.doesNotMatch(text, /^500 /);
      return text;
    });
    assert.deepEqual([page, await eventually(() => cache.get("k"))], ["ada", "v"]);
  });

  test("a first call waits only for the restore of its own keyspace", async () => {
    await using restored = await testing.node();
    const target = await connect(restored.url, { timeoutMs: PATIENT_MS });
    const open = (name) => new KeyvLatitude({ url: `${restored.url}/${name}`, timeoutMs: PATIENT_MS });
    const [missing, filling, running] = ["missing", "filling", "running"].map(open);
    toStop.push(() => (target.close(), missing.disconnect(), filling.disconnect(), running.disconnect()));
    const progress = "restore.00000000000000ab";
    for (const name of [progress, "filling", "running"]) await target.createKeyspace(name);
    await target.keyspace(progress).put("filling", "{}");
    for (const cache of [missing, filling]) await assert.rejects(cache.get("k"), /unfinished restore/);
    assert(!(await target.listKeyspaces()).some(({ name }) => name === "missing"));
    assert.equal(await running.get("k"), undefined);
    await target.dropKeyspace(progress);
    for (const cache of [missing, filling]) assert.equal(await cache.get("k"), undefined);
  });

  test("the empty session of a failed load replaces no login, and fakes no logout", async () => {
    const user = await loggedIn(site);
    // The read orders the put after the login.
    await keysOf(user.id);
    await db.put(`${user.id}/data`, "damaged");
    const lenient = await open({ saveUninitialized: true, endsLogin: () => true }, (app) => {
      app.get("/note", (req, res) => ((req.session.note = 1), res.send("noted")));
      app.get("/forget", (req, res) => (delete req.session.user, res.send("bye")));
      app.get("/passport", async (req, res) => (await call(req, "save"), await call(req, "regenerate"), res.send("bye")));
    });
    assert.match(await user.get(site), /^500 /);
    for (const path of ["/", "/note", "/forget"]) {
      assert.match(await user.get(lenient, path), /^500 .*JSON/, path);
      assert.deepEqual(user.received, []);
    }
    const { id } = user;
    await user.sees(lenient, "/passport", "bye");
    assert(user.id !== id && !(await keysOf(id))[0].exists);
  });

  test("the upgrade to a WebSocket loads the login without a response", async () => {
    const user = await loggedIn(site);
    const req = { url: "/", headers: { cookie: [...user.cookies].map((pair) => pair.join("=")).join("; ") } };
    await promisify(site.store.middleware({ secret: SECRET }))(req, {});
    assert.equal(req.session.user, "ada");
  });

  test("both cookies have the same attributes, and a page without a change sets neither", async () => {
    const cookie = { maxAge: DAY_MS, sameSite: "strict", domain: "example.org" };
    const [user, named] = [new Browser(), await open({ name: "id", cookie })];
    const attributes = () => user.received.map((header) => header.replace(/=[^;]*/, "").replace(/Expires=[^;]*/, "Expires"));
    const both = ["id", "id_token"].map((name) => `${name}; Domain=example.org; Path=/; Expires; HttpOnly; SameSite=Strict`);
    await user.sees(named, "/", "anonymous");
    assert.deepEqual(user.received, []);
    await user.sees(named, "/login/ada", "ada");
    assert.deepEqual(attributes(), both);
    await user.sees(named, "/", "ada");
    assert.deepEqual(user.received, []);
    await user.sees(named, "/logout", "bye");
    assert.deepEqual([attributes(), [...user.cookies.keys()]], [both, ["id_token"]]);
  });

  test("every form of logout ends the login and its cookie", async () => {
    const forms = await open({ unset: "destroy" }, (app) => {
      app.get("/unset", (req, res) => ((req.session = null), res.send("bye")));
      app.get("/no-callback", (req, res) => (req.session.destroy(), res.send("bye")));
      app.get("/own-header", (req, res) => req.session.destroy(() => res.writeHead(200, { "Set-Cookie": "a=b" }).end("bye")));
    });
    for (const path of ["/logout", "/unset", "/no-callback", "/own-header"]) {
      const user = await loggedIn(forms);
      const old = user.copy();
      await user.sees(forms, path, "bye");
      assert(!user.cookies.has(LOGIN) && user.cookies.get(TOKEN) !== old.cookies.get(TOKEN), path);
      await old.sees(forms, "/", "anonymous");
    }
  });

  test("a login has the lifetime that its handler sets after Passport's save", async () => {
    const changes = {
      longer: (cookie) => (cookie.maxAge = 30 * DAY_MS),
      shorter: (cookie) => (cookie.maxAge = 2 * DAY_MS),
      browser: (cookie) => (cookie.expires = false),
    };
    const weekly = await open({ cookie: { maxAge: 7 * DAY_MS } }, (app) =>
      app.get("/passport/:change", async (req, res) => {
        await call(req, "regenerate");
        req.session.user = "ada";
        await call(req, "save");
        changes[req.params.change](req.session.cookie);
        res.send("ada");
      }),
    );
    for (const [change, days] of Object.entries({ longer: 30, shorter: 2, browser: 1 })) {
      const user = new Browser();
      await user.sees(weekly, `/passport/${change}`, "ada");
      await assertTtl(user.id, days * DAY_MS);
      await user.sees(weekly, "/add/tea", "ada tea");
      await assertTtl(user.id, days * DAY_MS);
    }
  });

  test("a failed save is an error on a server without Express", async () => {
    const sessions = site.store.middleware({ secret: SECRET });
    const server = createHttpServer((req, res) =>
      sessions(req, res, (error) => {
        if (!error) req.session.note = "x".repeat(3000);
        res.end(error?.reason ?? "saved");
      }),
    ).listen(0, "127.0.0.1");
    toStop.push(() => server.close().closeAllConnections());
    await once(server, "listening");
    await new Browser().sees({ address: `http://127.0.0.1:${server.address().port}` }, "/", "500 VALUE_TOO_LARGE");
  });

  test("no save undoes a logout", async () => {
    const saves = {
      changed: (req) => (req.session.note = 1),
      resaved: () => {},
      copied: (req) => promisify(req.sessionStore.set).call(req.sessionStore, req.sessionID, { ...req.session }),
    };
    const slow = await open({ resave: true }, (app) =>
      app.get("/slow/:save", async (req, res) => {
        await promisify(site.store.destroy).call(site.store, req.sessionID);
        await saves[req.params.save](req);
        res.send("saved");
      }),
    );
    for (const save of Object.keys(saves)) {
      const user = await loggedIn(slow);
      await user.sees(slow, `/slow/${save}`, "saved");
      assert.deepEqual((await keysOf(user.id)).map(({ exists }) => exists), [false, false], save);
    }
    const { store } = site;
    const [{ id }, run] = [await loggedIn(site), (method, ...args) => promisify(store[method]).call(store, ...args)];
    const loaded = await run("get", id);
    await run("destroy", id);
    await run("set", id, { ...loaded, user: "eve" });
    assert.equal(await run("get", id), null);
  });

  test("the token covers each way to save", async () => {
    // Like a pool of connections, this timer runs callbacks outside their request's async context.
    const waiting = [];
    const timer = setInterval(() => waiting.splice(0).forEach((run) => run()), 10);
    toStop.push(() => clearInterval(timer));
    const ways = await open({}, (app) => {
      app.use((req, res, next) => ((req.session.user = req.url), next()));
      app.get("/redirect", (req, res) => res.redirect("/"));
      app.get("/pooled", (req, res) => waiting.push(() => req.session.save(() => res.send("ok"))));
      app.get("/no-callback", (req, res) => (req.session.save(), res.send("ok")));
      app.get("/streamed", (req, res) => req.session.save(() => res.write("o", () => res.end("k"))));
      app.get("/regenerated", (req, res) => req.session.regenerate(() => ((req.session.user = req.url), res.send("ok"))));
    });
    for (const path of ["/redirect", "/pooled", "/no-callback", "/streamed", "/regenerated"]) {
      const user = await loggedIn(site);
      const before = user.cookies.get(TOKEN);
      assert.match(await user.get(ways, path), /^(ok|Found)/);
      assert.notEqual(user.cookies.get(TOKEN), before, path);
      await user.sees(site, "/", path);
    }
  });

  const LINE = `${"x".repeat(4095)}\n`;
  /** Each way to send the headers before the end, and its text. */
  const streams = {
    write: [(res) => (res.write("o"), res.end("k")), "ok"],
    heartbeat: [(res) => (res.write("o"), res.end("k"), res.writableEnded || res.write(":")), "ok"],
    callback: [(res) => res.write("o", () => res.end("k")), "ok"],
    writeHead: [(res) => res.writeHead(404, { "Content-Length": 2 }).end("no"), "404 no"],
    flushHeaders: [(res) => (res.flushHeaders(), res.end(`${res.headersSent}`)), "true"],
    sendFile: [(res) => res.sendFile(import.meta.filename, { dotfiles: "allow" }), readFileSync(import.meta.filename, "utf8")],
    pipe: [(res) => Readable.from(Array(600).fill(LINE)).pipe(res.type("text")), LINE.repeat(600)],
  };

  const addStreams = (app) =>
    app.get("/stream/:way/:item", (req, res) => {
      req.session.cart = [req.params.item === "circle" ? req.session : req.params.item];
      streams[req.params.way][0](res);
    });

  test("the token covers the save of a response that streams", async () => {
    const [user, streaming] = [await loggedIn(site), await open({}, addStreams)];
    for (const [way, [, text]] of Object.entries(streams)) {
      const before = user.cookies.get(TOKEN);
      assert((await user.get(streaming, `/stream/${way}/${way}`)) === text, way);
      assert.notEqual(user.cookies.get(TOKEN), before, way);
      await user.sees(site, "/", `ada ${way}`);
    }
  });

  test("a response that streams is an empty error page if its save fails", async () => {
    const [user, streaming] = [await loggedIn(site), await open({}, addStreams)];
    for (const way of Object.keys(streams)) {
      for (const item of ["x".repeat(2000), "circle"]) assert((await user.get(streaming, `/stream/${way}/${item}`)) === "500 ", way);
    }
    await user.sees(site, "/", "ada");
  });

  test("a change after the headers is saved, with a warning", async () => {
    const warnings = [];
    process.on("warning", ({ message }) => warnings.push(message));
    const late = await open({}, (app) => app.get("/late", (req, res) => (res.writeHead(200), (req.session.user = "bob"), res.end("ok"))));
    const user = await loggedIn(late);
    await user.sees(late, "/late", "ok");
    await user.sees(late, "/", "bob");
    assert.match(warnings.join(), /saved after the headers/);
  });

  test("a response that waits for its save is already sent for later handlers", async () => {
    let hasPassedGuard;
    const careless = await open({}, (app) => {
      app.use((req, res, next) => ((req.session.note = 1), res.send("first"), next()));
      app.get("/twice", (req, res) => res.status(400).send("the second response"));
      app.get("/head", (req, res) => res.writeHead(400).end("the second response"));
      app.get("/flush", (req, res) => res.appendHeader("ETag", "second").flushHeaders());
      app.get("/guarded", (req, res) => (hasPassedGuard = !res.headersSent));
    });
    for (const path of ["/twice", "/head", "/flush", "/guarded", "/unknown"]) {
      const user = new Browser();
      await user.sees(careless, path, "first");
      assert(user.cookies.has(TOKEN), path);
    }
    assert.equal(hasPassedGuard, false);
  });

  test("a failed save is an error page, and leaves the login", async () => {
    const failing = await open({}, (app) => app.get("/circle", (req, res) => ((req.session.me = req.session), res.send("ok"))));
    const user = await loggedIn(failing);
    await user.sees(failing, `/add/${"x".repeat(2000)}`, "500 VALUE_TOO_LARGE");
    assert.match(await user.get(failing, "/circle"), /^500 .*circular/);
    await user.sees(failing, "/", "ada");
  });

  test("a login lasts as long as its cookie, and each page extends it", async () => {
    await assertTtl((await loggedIn(site)).id, DAY_MS);
    for (const [maxAge, ttlMs] of [[7 * DAY_MS, 7 * DAY_MS], [3649 * DAY_MS, 3649 * DAY_MS], [3651 * DAY_MS, undefined]]) {
      const lasting = await open({ cookie: { maxAge } }, (app) => app.get("/save", (req, res) => req.session.save(() => res.send("ok"))));
      const user = await loggedIn(lasting);
      await assertTtl(user.id, ttlMs);
      // An extension leaves the stored time of expiry behind.
      const stored = await db.getJson(`${user.id}/data`);
      await db.putJson(`${user.id}/data`, { ...stored, cookie: { ...stored.cookie, expires: new Date(0) } });
      for (const [path, page] of [["/", "ada"], ["/save", "ok"]]) {
        for (const key of ["alive", "data"]) await db.touch(`${user.id}/${key}`, DAY_MS);
        await user.sees(lasting, path, page);
        await assertTtl(user.id, ttlMs);
      }
    }
    const ending = await open({}, (app) => app.get("/end", (req, res) => ((req.session.cookie.maxAge = 0), res.send("ok"))));
    const user = await loggedIn(ending);
    await user.sees(ending, "/end", "ok");
    assert(!(await keysOf(user.id))[0].exists);
  });

  test("wrong settings fail at the start", () => {
    for (const options of [undefined, {}, { url: "redis://cache" }, { url: `${url}/default` }, { url, timeoutMs: 0 }]) {
      for (const Store of [LatitudeStore, KeyvLatitude]) assert.throws(() => new Store(options), { reason: "ARGUMENT_INVALID" });
    }
    assert.throws(() => site.store.middleware({ secret: SECRET, unset: "never" }), TypeError);
  });

  test("`require` gives the same classes as `import`", () => {
    const require = createRequire(import.meta.url);
    assert.equal(require("latitude").LatitudeError, LatitudeError);
    assert.equal(require("latitude/express").LatitudeStore, LatitudeStore);
    assert.equal(require("latitude/keyv").KeyvLatitude, KeyvLatitude);
  });

  test("the adapters work with a loader that cannot require ES modules, as Jest's", async () => {
    const program = `
      const { LatitudeError } = require("latitude");
      const [{ LatitudeStore }, { KeyvLatitude }] = [require("latitude/express"), require("latitude/keyv")];
      require("latitude/testing"), require("latitude/v1/types_pb.js");
      const options = { url: process.argv[1], timeoutMs: ${PATIENT_MS} };
      const store = new LatitudeStore(options);
      store.get("none", (error, login) => {
        store.close();
        new KeyvLatitude(options).set("k", 1).catch((refusal) => console.log(error, login, refusal instanceof LatitudeError));
      });`;
    const words = ["--no-require-module", "--input-type=commonjs", "--eval", program, url];
    const { stdout } = await promisify(execFile)(process.execPath, words, { cwd: import.meta.dirname, env: {} });
    assert.equal(stdout, "null null true\n");
  });
});
