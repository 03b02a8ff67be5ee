// An Express site in three regions, with a cut. The cluster starts from LATITUDE_BIN.
//
// A second site lacks the middleware. A third shows that the steps can fail: its store is causal without a token, and
// has one key for each login.

import assert from "node:assert/strict";
import { after, test } from "node:test";
import { callbackify } from "node:util";

import session from "express-session";
import { Client, connect } from "latitude";
import { LatitudeStore } from "latitude/express";
import { KeyvLatitude } from "latitude/keyv";
import * as testing from "latitude/testing";

import { Browser, eventually, LOGIN, PATIENT_MS, SECRET, serve, start } from "./site.mjs";

const limit = { timeout: 240_000 };
const cluster = await testing.cluster({ adversary: false });
const toStop = [];
after(async () => {
  for (const stop of toStop) await stop();
  await cluster.stop();
});

const stopLater = (site) => (toStop.push(site.stop), site);
const plain = (store) => serve(session({ store, secret: SECRET, resave: false, saveUninitialized: false })).then(stopLater);
const inRegions = async (make) => {
  const [eu, us, ap] = await Promise.all(["eu", "us", "ap"].map(make));
  return { eu, us, ap };
};
// Stores with the same URL share a client. So the restart of a site is real only if no other store has its URL.
const otherUrl = (region) => `${cluster.url(region)}${cluster.url(region).includes("?") ? "&" : "?"}level=causal`;

const clients = await inRegions((region) => connect(cluster.url(region), { timeoutMs: PATIENT_MS, level: "causal" }));
toStop.push(() => Object.values(clients).forEach((client) => client.close()));
const sites = await inRegions((region) => start({ url: cluster.url(region) }).then(stopLater));
const withoutMiddleware = await inRegions((region) => {
  const store = new LatitudeStore({ url: otherUrl(region), timeoutMs: PATIENT_MS });
  toStop.push(() => store.close());
  return plain(store);
});
const withOneKey = await inRegions((region) => {
  const db = clients[region].keyspace("logins");
  const store = Object.assign(new session.Store(), {
    get: callbackify((id) => db.getJson(id)),
    set: callbackify((id, data) => db.putJson(id, data)),
    destroy: callbackify((id) => db.delete(id)),
  });
  return plain(store);
});
const cache = new KeyvLatitude({ url: otherUrl("ap").replace(/\/?\?/, "/logins?"), timeoutMs: PATIENT_MS });
toStop.push(() => cache.disconnect());

// Connects all stores. The first one creates the keyspace.
for (const regions of [sites, withoutMiddleware]) {
  await Promise.all(Object.values(regions).map((site) => new Browser().sees(site, "/login/first", "first")));
}

/** Whether a user who changes region at once keeps the login and each change. */
async function follows({ eu, us, ap }) {
  const user = new Browser();
  await user.sees(eu, "/login/ada", "ada");
  await user.get(ap, "/add/tea");
  await user.get(eu, "/add/jam");
  return (await user.get(us)) === "ada tea jam";
}

/** A user whose login has reached every region. */
async function settled(regions) {
  const user = new Browser();
  await user.sees(regions.eu, "/login/ada", "ada");
  for (const site of Object.values(regions)) await eventually(() => user.copy().sees(site, "/", "ada"));
  return user;
}

/** Logs out on one side of the cut, and then saves on the other. Returns the cookie that a thief would have. */
async function race(user, logoutSite, saveSite) {
  const thief = user.copy();
  await user.sees(logoutSite, "/logout", "bye");
  await thief.sees(saveSite, "/add/tea", "ada tea");
  return thief.copy(LOGIN);
}

const users = (count, run) => Promise.all(Array.from({ length: count }, run));

test("a user who changes region at once loses nothing", limit, async () => {
  assert.deepEqual(await users(8, () => follows(sites)), Array(8).fill(true));
});

test("without the middleware, such a user loses nothing either", limit, async () => {
  assert.deepEqual(await users(8, () => follows(withoutMiddleware)), Array(8).fill(true));
});

test("with a causal store and no token, such a user loses the login or a change", limit, async () => {
  await eventually(async () => assert((await users(2, () => follows(withOneKey))).includes(false)));
});

test("the site works in a cut, and no logout is undone", limit, async (t) => {
  const [resident, ...racers] = await users(3, () => settled(sites));
  const [changer, wrongRacers] = await Promise.all([settled(sites), users(2, () => settled(withOneKey))]);
  const moving = new KeyvLatitude({ url: cluster.url("ap"), timeoutMs: PATIENT_MS });
  toStop.push(() => moving.disconnect());
  const cached = ["deleted", "kept", "replaced"];
  await moving.setMany(cached.map((key) => ({ key, value: "old" })));
  const inEu = clients.eu.session().keyspace("keyv");
  for (const key of cached) await eventually(async () => assert((await inEu.get(`/${key}`)).exists));
  await cluster.cut("ap");
  const { eu } = sites;
  // With the default timeout, which a blocked session must wait for. Each step can be repeated on a busy machine.
  const hasty = stopLater(await start({ url: otherUrl("ap"), timeoutMs: undefined }, { endsLogin: (req) => /^\/log/.test(req.url) }));
  const strict = stopLater(await start({ url: otherUrl("ap"), timeoutMs: undefined }, { saveUninitialized: true, rolling: true }));
  const ended = [];

  await t.test("a restarted site serves pages, saves, logins and logouts, and the cache works", async () => {
    await sites.ap.stop();
    const ap = (sites.ap = stopLater(await start({ url: cluster.url("ap") })));
    await resident.sees(ap, "/add/tea", "ada tea");
    await resident.sees(ap, "/", "ada tea");
    await resident.sees(ap, "/login/bob", "bob");
    const old = resident.copy();
    await resident.sees(ap, "/logout", "bye");
    await old.sees(ap, "/", "anonymous");
    ended.push(old.copy(LOGIN));
    await cache.set("k", "v");
    assert.deepEqual([await cache.get("k"), await cache.delete("k"), await cache.get("k")], ["v", true, undefined]);
  });

  await t.test("in a new session beyond the cut, the cache misses what it has deleted or replaced", async (t) => {
    await Promise.all([moving.delete("deleted"), moving.set("replaced", "new")]);
    // As after the loss of its node, the store continues in a new session in `eu`.
    t.mock.method(Client.prototype, "keyspace", () => inEu);
    assert.deepEqual(await moving.getMany(cached), [undefined, "old", undefined]);
    assert.deepEqual(await Array.fromAsync(moving.iterator()), [["kept", "old"]]);
    // This write loses to the one in `ap`, and is a miss too, until the clock of `eu` has passed that version.
    await eventually(async () => {
      await moving.set("replaced", "newer");
      assert.equal(await moving.get("replaced"), "newer");
    });
  });

  const beyond = async () => {
    const user = new Browser();
    await user.sees(eu, "/login/eve", "eve");
    return user;
  };
  /** Visits until the page is as expected, each time with the user's present cookies. Returns the browser after that. */
  const visit = (user, site, path, expected) =>
    eventually(async () => {
      const browser = user.copy();
      await browser.sees(site, path, expected);
      return browser;
    });
  const traveller = await beyond();

  await t.test("a login or a change from beyond the cut", async () => {
    const failsAndChangesNoCookie = async () => {
      const browser = await visit(traveller, strict, "/", "500 REPLICA_BEHIND");
      assert.deepEqual(browser.received, []);
      await traveller.copy(LOGIN).sees(sites.ap, "/", "anonymous");
    };
    const overwritesNoChange = async () => {
      await changer.sees(eu, "/add/tea", "ada tea");
      assert.match(await changer.get(hasty, "/add/milk"), /^500 /);
      assert.deepEqual(changer.received, []);
    };
    const ends = async (site, path, expected, ...cookies) => {
      const user = await beyond();
      const browser = await visit(user.copy(...cookies), site, path, expected);
      assert.notEqual(browser.cookies.get(LOGIN), user.cookies.get(LOGIN));
      assert.equal(browser.cookies.has(LOGIN), path !== "/logout");
      ended.push(user.copy(LOGIN));
    };
    await Promise.all([
      failsAndChangesNoCookie(),
      overwritesNoChange(),
      // The load fails.
      ends(strict, "/logout", "bye"),
      ends(hasty, "/login/bob", "bob"),
      // Without the token, the load misses.
      ends(sites.ap, "/logout", "bye", LOGIN),
      ends(sites.ap, "/login/bob", "bob", LOGIN),
    ]);
  });

  await t.test("without the middleware, a login from beyond the cut is an error, and not a logout", async () => {
    const store = new LatitudeStore({ url: otherUrl("ap") });
    toStop.push(() => store.close());
    const user = new Browser();
    await user.sees(withoutMiddleware.eu, "/login/eve", "eve");
    assert.match(await user.get(await plain(store)), /^500 /);
  });

  const races = ([first, second], { eu, ap }) => Promise.all([race(first, eu, ap), race(second, ap, eu)]);
  ended.push(...(await races(racers, sites)));
  const undone = await races(wrongRacers, withOneKey);
  await cluster.heal();

  await t.test("after the heal, every ended login is gone in every region", async () => {
    // A save must have arrived before its lack of effect counts.
    for (const client of Object.values(clients)) {
      for (const thief of ended.slice(-2)) {
        await eventually(async () => assert((await client.keyspace("logins").get(`${thief.id}/data`)).exists));
      }
    }
    const isGone = async (thief) => {
      for (const site of Object.values(sites)) await eventually(() => thief.copy().sees(site, "/", "anonymous"));
    };
    await traveller.sees(sites.ap, "/", "eve");
    await changer.sees(sites.ap, "/add/milk", "ada tea milk");
    // This login follows all others of `eu`, so a region that has it has them too.
    await settled(sites);
    await Promise.all(ended.map(isGone));
  });

  await t.test("with one key, both logouts are undone", async () => {
    for (const site of Object.values(withOneKey)) {
      for (const thief of undone) await eventually(() => thief.copy().sees(site, "/", "ada tea"));
    }
  });
});
