// Tests of `latitude/express` on one node, which starts from LATITUDE_BIN.

import assert from "node:assert/strict";
import { once } from "node:events";
import { createRequire } from "node:module";
import { connect as connectTcp, createServer } from "node:net";
import process from "node:process";
import { after, describe, mock, test } from "node:test";
import { clearInterval, setInterval } from "node:timers";
import { promisify } from "node:util";

import { Client, connect } from "latitude";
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

/** A loopback port that leads to the node while `isUp`. */
async function gate() {
  const sockets = new Set();
  let isUp = false;
  const server = createServer((socket) => {
    if (!isUp) return socket.destroy();
    const [host, port] = node.address.split(":");
    const upstream = connectTcp(Number(port), host);
    for (const end of [socket, upstream]) sockets.add(end.on("error", () => {}));
    socket.pipe(upstream).pipe(socket);
  }).listen(0, "127.0.0.1");
  await once(server, "listening");
  const set = (up) => {
    isUp = up;
    if (!up) sockets.forEach((socket) => socket.destroy());
  };
  toStop.push(() => (set(false), server.close()));
  return { url: `latitude://127.0.0.1:${server.address().port}`, set };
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

describe("on one node", { concurrency: true, timeout: 240_000 }, () => {
  test("the cookies of another cluster are no login, and do not prevent one", async () => {
    const [user, other] = [await loggedIn(site), await open({}, undefined, { url: otherNode.url })];
    await user.copy().sees(other, "/login/bob", "bob");
    await user.sees(other, "/", "anonymous");
    assert(!user.cookies.has(TOKEN));
  });

  test("a site starts during an outage, which is an error and never a logout", async () => {
    const [user, { url, set }] = [await loggedIn(site), await gate()];
    const cutOff = await open({ saveUninitialized: true }, undefined, { url, timeoutMs: undefined });
    const fails = async (browser, path, keepsLogin) => {
      assert.match(await browser.get(cutOff, path), /^500 [A-Z_]+$/);
      assert.equal(browser.cookies.has(LOGIN), keepsLogin);
    };
    await Promise.all([fails(user, "/", true), fails(new Browser(), "/", false)]);
    assert.deepEqual(user.received, []);
    set(true);
    await eventually(() => user.sees(cutOff, "/", "ada"));
    set(false);
    await Promise.all([fails(user, "/", true), fails(user.copy(), "/logout", false)]);
    set(true);
    await eventually(() => user.sees(cutOff, "/", "ada"));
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

  test("a change after the headers is saved, with a warning", async () => {
    const warnings = [];
    process.on("warning", ({ message }) => warnings.push(message));
    const late = await open({}, (app) => app.get("/late", (req, res) => ((req.session.user = "bob"), res.writeHead(200).end("ok"))));
    const user = await loggedIn(late);
    await user.sees(late, "/late", "ok");
    await user.sees(late, "/", "bob");
    assert.match(warnings.join(), /saved after the headers/);
  });

  test("a response that waits for its save is already sent for later handlers", async () => {
    const careless = await open({}, (app) => {
      app.use((req, res, next) => ((req.session.note = 1), res.send("first"), next()));
      app.get("/twice", (req, res) => res.status(400).send("the second response"));
    });
    for (const path of ["/twice", "/unknown"]) await new Browser().sees(careless, path, "first");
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

  test("CommonJS can load the adapters", { skip: !process.features.require_module }, () => {
    const require = createRequire(import.meta.url);
    assert.equal(require("latitude/express").LatitudeStore, LatitudeStore);
    assert.equal(require("latitude/keyv").KeyvLatitude, KeyvLatitude);
  });
});
