// The console of three nodes with TLS: signing in, rights, load and moves.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { launch, open, threeNodes } from "./harness.js";

const PASSWORD = "grüne tür: 7";

let cluster, browser, page;

const region = (name) => page.getByRole("region", { name, exact: true });
const shows = (locator, hasText) => locator.filter({ hasText }).first().waitFor();
const go = (name) => page.getByRole("navigation").getByRole("link", { name }).click();

async function signIn(user, secret) {
  await page.getByLabel("User").fill(user);
  await page.getByLabel("Password or token").fill(secret);
  await page.keyboard.press("Enter");
}

before(async () => {
  browser = await launch();
  cluster = await threeNodes({
    tls: true,
    settings: ["--hot-rate", "200", "--load-window", "6s", "--auto-split=false"],
  });
  await cluster.run("admin role create watching --allow monitor");
  await cluster.run("admin role create reading --allow read --prefix open/ --max-level causal");
  await cluster.run("admin user create watcher --role watching --password", { input: `${PASSWORD}\n` });
  await cluster.run("put open/door ajar");
  await cluster.run("put vault gold");
});

afterEach(async () => {
  assert.deepEqual(page.faults, []);
  await page.close();
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test("a wrong password is refused, and the right one is kept only in memory", async () => {
  page = await open(browser, cluster.nodes[0]);
  const refused = await page.request.get(`${cluster.nodes[0].url}/api/status`);
  assert.deepEqual([refused.status(), refused.headers()["www-authenticate"]], [401, undefined]);
  await signIn("watcher", "not the password");
  await shows(page.getByRole("alert"), /password is wrong/i);
  assert.equal(await page.getByRole("navigation").count(), 0);
  await signIn("watcher", PASSWORD);
  await shows(region("Health"), "3 nodes");
  assert.deepEqual(await page.context().storageState({ indexedDB: true }), { cookies: [], origins: [] });
  assert.equal(await page.evaluate(() => sessionStorage.length), 0);
  assert.equal(page.url(), `${cluster.nodes[0].url}/#cluster`);
  await page.getByRole("button", { name: "Sign out" }).click();
  await page.getByRole("heading", { name: "Sign in" }).waitFor();
  await signIn("watcher", PASSWORD);
  await region("Health").waitFor();
  await page.reload();
  await page.getByRole("heading", { name: "Sign in" }).waitFor();
});

test("a hot range lights up, and its hot key leads to its value", async () => {
  await cluster.run("admin keyspace create shop --split-at g --split-at p");
  await cluster.run("put open/kettle blue -k shop");
  await cluster.run("admin user create owner --role watching,reading --password", { input: `${PASSWORD}\n` });
  page = await open(browser, cluster.nodes[0], "load?keyspace=shop");
  await signIn("owner", PASSWORD);
  const strips = region("Heat map").getByRole("img");
  const busy = (row) => strips.nth(row).locator(".shade2, .shade3, .shade4, .shade5");
  await strips.nth(2).locator(".shade0").waitFor();
  assert.equal(await busy(1).count(), 0);
  const load = cluster.load(cluster.nodes[1], () => "get open/kettle -k shop --level eventual");
  await busy(1).first().waitFor();
  assert.deepEqual([await busy(0).count(), await busy(2).count()], [0, 0]);
  // A phone shows the whole key.
  await page.setViewportSize({ width: 400, height: 700 });
  const hot = region("Hot keys").getByRole("link", { name: "open/kettle" });
  assert.ok(await hot.evaluate((link) => link.offsetWidth >= link.firstElementChild.offsetWidth));
  await hot.click();
  load.kill();
  await shows(region("causal"), "blue");
});

test("a move appears, and so does a paused rebalancer", async () => {
  await cluster.run("admin keyspace create single --place eu=1");
  page = await open(browser, cluster.nodes[0], "ranges?keyspace=single");
  await signIn("watcher", PASSWORD);
  await shows(region("Moves"), /No replica has moved yet|Started/);
  await cluster.run("admin keyspace set single --place us=1");
  await shows(region("Moves").getByRole("row"), /singlen1 → n2.*done/);
  await cluster.run("admin rebalancer pause");
  await shows(region("Moves"), "The rebalancer is paused");
});

test("a monitor sees the load, but no key and no value", async () => {
  page = await open(browser, cluster.nodes[0], "load");
  const bodies = [];
  page.on("response", (response) => bodies.push(response.text().catch(() => "")));
  await signIn("watcher", PASSWORD);
  const load = cluster.load(cluster.nodes[1], () => "get vault --level eventual");
  await shows(region("Hot keys"), "hidden");
  load.kill();
  await page.goto(`${cluster.nodes[0].url}/#data?key=open/door`);
  for (const card of ["Keys", "One key at four levels"]) await shows(region(card).getByRole("alert"), "may not read");
  assert.doesNotMatch((await Promise.all(bodies)).join(), new RegExp(`ajar|gold|vault|${btoa("vault")}`));
});

test("a reader's token opens only its prefix and levels, until the user is dropped", async () => {
  const { token } = JSON.parse(await cluster.run("admin user create reader --role reading --token --output json"));
  page = await open(browser, cluster.nodes[0]);
  await signIn("", token);
  await shows(page.getByRole("alert"), "lacks the right monitor");
  await go("Data");
  await shows(region("Keys").getByRole("alert"), "may not read");
  await page.getByRole("textbox", { name: "Prefix" }).fill("open/");
  await page.keyboard.press("Enter");
  await page.getByRole("link", { name: "open/door" }).click();
  await shows(region("causal"), "ajar");
  await shows(region("strict"), "only up to causal");
  process.kill(cluster.nodes[0].pid, "SIGSTOP");
  await page.getByText(/This node does not respond. The page shows what it received [\d.]+ s ago/).waitFor();
  process.kill(cluster.nodes[0].pid, "SIGCONT");
  await page.getByText("This node does not respond").waitFor({ state: "detached" });
  await cluster.run("admin status --wait 2m");
  await cluster.run("admin user drop reader");
  await shows(page.locator("#login").getByRole("alert"), /revoked|dropped/);
  assert.doesNotMatch(await page.locator("body").textContent(), /ajar/);
});

test("a node that has left says so, and not that it is cut off", async () => {
  await cluster.run("admin rebalancer resume");
  const node = await cluster.add("ap");
  page = await open(browser, node, "load");
  await signIn("watcher", PASSWORD);
  await shows(page.getByRole("banner"), "watcher");
  await cluster.run("admin node decommission n4");
  await shows(page.locator(".banner"), "This node does not serve");
});
