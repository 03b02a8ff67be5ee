// The console of `latitude playground`. The tests share one cluster, and the last ones kill its nodes.
//
// The page redraws after each reply, so a view passes through states with only some of its data. A locator that matches
// several elements in such a state fails at once. `shows` does not: it waits for the first match with a text.

import assert from "node:assert/strict";
import { after, afterEach, before, test } from "node:test";

import { eventually, launch, open, playground } from "./harness.js";

const LEVELS = ["strict", "sequential", "causal", "eventual"];
const VIEWS = ["Cluster", "Load", "Ranges", "Local writes", "Data"];
const TENANT = "tenant/3f2a9c1e-7b4d-4e8a-9c55-0d1e2f3a4b5c";
const ORDERS = [1, 2, 3].map((order) => `${TENANT}/order/${order}`);

let cluster, browser, eu, us, ap, page;

const region = (name) => page.getByRole("region", { name, exact: true });
const row = (card, hasText) => region(card).getByRole("row").filter({ hasText });
const shows = (locator, hasText) => locator.filter({ hasText }).first().waitFor();
const go = (name) => page.getByRole("navigation").getByRole("link", { name }).click();
const api = (path, headers) => fetch(`${eu.url}/api/${path}`, { headers });
const details = () => page.getByRole("group", { name: /^Selected/ });

/** Waits until every part of the view has a reply. Until then, a link can move between the press and the release. */
const loaded = () => page.getByText("Loading…").first().waitFor({ state: "detached" });

/** Waits until the four reads of a register and the type of its keyspace have arrived. Each moves the list down. */
const compared = () => shows(details(), /All four levels agree.*To change it/s);

/** Waits until the list has exactly these keys. A slow node ends a page early, and a later poll completes it. */
const lists = (keys) =>
  eventually("the list is complete", async () => {
    assert.deepEqual(await region("Keys").locator("td a").allTextContents(), keys);
    return true;
  });

/** The texts of the elements that are clipped, by their own box or by one around them. */
const clipped = (locator) =>
  locator.evaluateAll((all) =>
    all.flatMap((element) => {
      const { right } = element.getBoundingClientRect();
      for (let box = element; box; box = box.parentElement) {
        const clips = getComputedStyle(box).overflowX !== "visible";
        if (clips && right > box.getBoundingClientRect().right + 1) return [element.textContent];
      }
      return [];
    }),
  );

/** Presses Enter on a link, and waits until the focus is on a part of the view that begins on the screen. */
async function enter(link, part) {
  await link.press("Enter");
  await part.and(page.locator(":focus")).waitFor();
  const { y } = await part.boundingBox();
  assert.ok(y >= 0 && y < page.viewportSize().height, `the focus is at ${y}`);
}

before(async () => {
  browser = await launch();
  cluster = await playground();
  [eu, us, ap] = cluster.nodes;
  await cluster.run("admin keyspace create shop --split-at g --split-at p");
});

afterEach(async () => {
  const faults = page?.faults ?? [];
  await page?.close();
  page = undefined;
  assert.deepEqual(faults, []);
});

after(async () => {
  await browser?.close();
  await cluster?.stop();
});

test("the cluster view has the verdict, the nodes, and the requests to all nodes by level", async () => {
  page = await open(browser, eu);
  await shows(region("Health"), /^Healthy3 nodes/);
  await shows(row("Nodes", us.address), /^us.*Live.*\d ms.*iB free\d+\.\d+\.\d+/);
  await shows(region("Requests"), "No request yet");
  await cluster.run("put a 1 --level causal --region us", { node: us });
  await shows(row("Requests", "causal"), /^causal0––[\d.]+ m?s[\d.]+ m?s$/);
  assert.equal(await row("Requests", "eventual").textContent(), "eventual0––0––");
});

test("a new page has the earlier requests, errors and events, and the sizes of keyspaces and ranges", async () => {
  await api("get?level=strict&key=YQ==&keyspace=nowhere");
  await assert.rejects(cluster.run("txn --if-exists missing --put missing=1"));
  // With the three starts, these three events exceed the short list.
  await cluster.run("admin settings --slow-request 500ms");
  page = await open(browser, ap);
  await shows(row("Requests", "causal"), /[\d.]+ m?s$/);
  await shows(region("Errors"), "KEYSPACE_UNKNOWN");
  await shows(row("Conflicts", "condition"), /^condition1/);
  const events = region("Events").locator("tbody tr");
  const more = region("Events").getByRole("link", { name: /^Show \d+ more$/ });
  await more.waitFor();
  await loaded();
  assert.equal(await events.count(), 5);
  await more.click();
  await events.nth(5).waitFor();
  await shows(region("Events"), "elected leader of");
  await region("Events").getByRole("link", { name: "Show fewer" }).click();
  await events.nth(5).waitFor({ state: "detached" });
  await shows(row("Keyspaces", "shop"), /^shopregisterstrictautomatic3.*B/);
  await region("Keyspaces").getByRole("link", { name: "shop" }).click();
  await shows(row("Ranges", "shop"), /ap, eu, us[\d.]+ (Ki)?B\d+$/);
});

test("the keyboard finds the range of a key, and the plan for a new node", async () => {
  const ranges = (await cluster.run("admin ranges -k shop --output json"))
    .trim()
    .split("\n")
    .map((line) => JSON.parse(line));
  page = await open(browser, eu);
  // The verdict is a tab stop too.
  await page.getByRole("link", { name: "Healthy", exact: true }).waitFor();
  for (const name of ["Latitude", ...VIEWS.slice(0, 3)]) {
    await page.keyboard.press("Tab");
    assert.deepEqual(await page.locator(":focus").allTextContents(), [name]);
  }
  await page.keyboard.press("Enter");
  await page.getByRole("option", { name: "shop" }).waitFor({ state: "attached" });
  for (let stop = 0; stop < 4; stop++) await page.keyboard.press("Tab");
  await page.keyboard.type("shop");
  await page.keyboard.press("Tab");
  await page.keyboard.type("ket");
  // A redraw keeps the focus and the typed text.
  await page.waitForResponse(/api\/status/);
  await page.waitForResponse(/api\/status/);
  await page.keyboard.type("tle\n");
  await shows(
    region("Where is a key?"),
    `Range r${ranges.find(({ start }) => start === "g").range} of shopfrom g to p`,
  );
  await page.waitForURL(/key=kettle/);
  await shows(region("Where is a key?"), /leader.*Why it is here/);
  await page.getByRole("textbox", { name: "Region" }).fill("eu");
  await page.keyboard.press("Enter");
  await shows(region("What would a new node get?"), /A new node in eu would get \d+ replica/);
});

test("with all keyspaces, the search for a key asks for one", async () => {
  page = await open(browser, eu, "ranges");
  await page.getByRole("textbox", { name: "Key" }).fill("kettle");
  await page.getByRole("button", { name: "Find its range" }).click();
  await shows(details(), /^Which keyspace\?.*kettle/);
  assert.equal(await page.getByLabel("Keyspace").inputValue(), "");
  await shows(row("Where is a key?", "shop"), /^shopr\d+gp$/);
  assert.deepEqual(await details().getByRole("link").allTextContents(), ["default", "shop"]);
  await details().getByRole("link", { name: "shop" }).click();
  await shows(details(), /^The key kettle is in this range.Range r\d+ of shopfrom g to p/);
});

test("round trips form a map and a matrix, and predict the latency of a key", async () => {
  page = await open(browser, eu);
  await shows(region("Round trips").getByRole("row"), /^eu\d+ ms–\d+ ms$/);
  await shows(page.getByRole("img", { name: "Map of ap, eu, us, with 0 broken links" }), /(\d+ ms){3}$/);
  await page.goto(`${eu.url}#ranges?keyspace=shop&key=${encodeURIComponent("<b>kettle</b>")}`);
  await shows(row("Predicted latency", "strict"), /^strictap\d+ ms\d+ ms\d+ msunavailable$/);
  await shows(row("Predicted latency", "causal"), /^causalaplocallocallocalreads and writes$/);
  await shows(region("Predicted latency"), "Every level survives");
  assert.equal(await page.locator("main b").count(), 0);
});

test("the map draws a detour, a link without one, and the name of a region as text", async () => {
  page = await open(browser, eu);
  const drawn = await page.evaluate(async () => {
    const { regionMap } = await import("./map.js");
    const nodes = ["<b>eu</b>", "us", "ap", "ap"].map((name, index) => ({ node: index + 1, region: name, live: true }));
    const links = [
      { nodes: [1, 2], broken: true, relays: [3], round_trip_us: 370_000 },
      { nodes: [2, 4], broken: true, relays: [], no_detour: "full" },
      { nodes: [3, 4], broken: true, relays: [], no_detour: "forbidden" },
    ];
    const map = regionMap(nodes, links, () => 80_000);
    const texts = (selector) => [...map.querySelectorAll(selector)].map((part) => part.textContent);
    return { names: texts(".name"), labels: texts(".label"), detours: texts(".detour").length };
  });
  assert.deepEqual(drawn, {
    names: ["<b>eu</b>", "ap", "us"],
    labels: ["1 broken link", "80 ms", "brokenvia n3, 370 ms", "1 of 2 brokenno detour"],
    detours: 1,
  });
});

test("the table of round trips marks the links that the map marks", async () => {
  page = await open(browser, eu);
  const rows = await page.evaluate(async () => {
    const [{ regionsOf }, { matrix }] = [await import("./map.js"), await import("./regions.js")];
    const nodes = ["a", "b", "c", "c", "d"].map((region, index) => ({ node: index + 1, region, live: region !== "d" }));
    const links = [
      { nodes: [1, 2], broken: true, relays: [3], round_trip_us: 370_000 },
      { nodes: [2, 4], broken: true, relays: [], no_detour: "full" },
    ];
    const table = matrix(regionsOf(nodes), links, () => 80_000);
    return [...table.querySelectorAll("tbody tr")].map(({ cells }) => [...cells].map((cell) => cell.textContent));
  });
  assert.deepEqual(rows.slice(0, 2), [
    ["a", "–", "brokenvia n3, 370 ms", "80 ms", "unreachable"],
    ["b", "brokenvia n3, 370 ms", "–", "80 ms1 of 2 brokenno detour", "unreachable"],
  ]);
});

test("keys and values with markup stay text", async () => {
  const [key, value] = [`<img src=x onerror="window.hit=1">&'#?`, "</pre><script>window.hit=1</script><b>bold</b>"];
  await cluster.run(["put", key, value]);
  await cluster.run(["admin", "range", "split", key]);
  page = await open(browser, eu, "data?prefix=%3C");
  await region("Keys").getByRole("link", { name: key }).click();
  for (const level of LEVELS) await shows(region(level).locator("pre"), value);
  assert.match(await page.locator(".command").textContent(), /^latitude put --hex 3c696d67[0-9a-f]+ VALUE /);
  for (const view of ["Data", "Ranges", "Load"]) {
    if (view !== "Data") await go(view);
    await shows(page.locator("main"), key);
    assert.equal(await page.locator("main img, main script, main b").count(), 0);
  }
  assert.equal(await page.evaluate(() => window.hit), undefined);
  // The policy would stop a mistake in the page's code too.
  await assert.rejects(
    page.evaluate(() => (document.body.innerHTML = "<b>x</b>")),
    /TrustedHTML/,
  );
  assert.match(await eventually("the violation is logged", () => page.faults.pop()), /Trusted/);
});

test("the list pages through ranges, and shows binary keys, large values and other types", async () => {
  const keys = [..."ahq"].flatMap((letter) => Array.from({ length: 20 }, (_, index) => `${letter}/${10 + index}`));
  await cluster.run("admin keyspace create pages --split-at g --split-at p");
  await cluster.run("import - -k pages --format jsonl", {
    input: keys.map((key) => `{"key":"${key}","value":"v"}\n`).join(""),
  });
  await eventually(
    "the node has all keys",
    async () => (await cluster.run("count -k pages --level eventual --region eu")) === "60\n",
  );
  page = await open(browser, eu, "data?keyspace=pages");
  await lists(keys.slice(0, 50));
  await page.getByRole("link", { name: "Next" }).click();
  await lists(keys.slice(50));

  await cluster.run("put --hex 00ff5c -", { input: "x".repeat(500_000) });
  await page.goto(`${eu.url}#data?prefix=\\x00`);
  await region("Keys").getByRole("link", { name: "\\x00\\xff\\\\" }).click();
  await shows(region("strict"), "This is the start of the value");
  assert.equal(await region("strict").locator("pre").textContent(), `${"x".repeat(4096)}…`);
  await shows(page.locator(".agreement"), /As of .* ago. Press Read to refresh/);

  await cluster.run(["put", "a\u202eb\u200b", "disguised"]);
  await page.goto(`${eu.url}#data?prefix=a`);
  await region("Keys").getByRole("link", { name: "a\\xe2\\x80\\xaeb\\xe2\\x80\\x8b" }).click();
  await shows(region("strict"), "disguised");
  await page.goto(`${eu.url}#data?key=${"k".repeat(70_000)}`);
  await shows(page.getByRole("alert"), /too long\. $/);

  await cluster.run("admin keyspace create likes --type counter");
  await cluster.run("add photo 42 -k likes");
  await page.goto(`${eu.url}#data?keyspace=likes&key=photo`);
  await shows(region("strict").locator("pre"), /^42$/);
  await page.goto(`${eu.url}#data?keyspace=nowhere&key=photo`);
  await shows(page.getByRole("alert"), "nowhere");
});

test("keys that differ at their end can be told apart, also on a phone", async () => {
  await cluster.run(`admin keyspace create production-orders ${ORDERS.map((key) => `--split-at ${key}`).join(" ")}`);
  for (const key of ORDERS) await cluster.run(["put", key, "v".repeat(200), "-k", "production-orders"]);
  page = await open(browser, eu, "ranges?keyspace=production-orders");
  await shows(row("Ranges", "order/1"), /order\/1.*order\/2/);
  assert.deepEqual(await clipped(page.locator("td .key")), []);
  for (const width of [400, 1024]) {
    await page.setViewportSize({ width, height: 700 });
    await page.goto(`${eu.url}#data?keyspace=production-orders`);
    await lists(ORDERS);
    assert.deepEqual(await clipped(page.locator("td a .key")), []);

    await page.goto(`${eu.url}#load?keyspace=production-orders`);
    await shows(region("Heat map"), /order\/1.*order\/2.*order\/3/);
    assert.deepEqual(await clipped(page.locator(".heat .key, .heat strong")), []);
    const widths = await page.locator(".strip").evaluateAll((all) => all.map((strip) => strip.clientWidth));
    assert.ok(widths.length === 4 && Math.min(...widths) > 300, `the strips have the widths ${widths}`);
    assert.ok(await page.locator("html").evaluate((html) => html.scrollWidth <= html.clientWidth));
  }
});

test("values show their bounds and their hidden characters", async () => {
  await cluster.run("admin keyspace create teas --type set");
  await cluster.run(["set", "add", "one", "green tea", "-k", "teas"]);
  await cluster.run("set add two green tea -k teas");
  await cluster.run(["put", "text/\u202e", "abc\u202edef"]);
  await cluster.run("put text/nul -", { input: "a\0" });
  page = await open(browser, eu, "data?keyspace=teas&key=two");
  await shows(row("Keys", "one"), /^one\{"green tea"\}$/);
  await shows(row("Keys", "two"), /^two\{"green", "tea"\}$/);
  await shows(region("strict").locator("pre"), /^\{\s+"green",\s+"tea"\s+\}$/);
  await page.goto(`${eu.url}#data?prefix=text/`);
  await shows(row("Keys", "nul"), /a\\x00$/);
  await row("Keys", "abc\\xe2\\x80\\xaedef").getByRole("link").click();
  await shows(region("strict").locator("pre"), "abc\\xe2\\x80\\xaedef");
  assert.equal(await page.getByRole("textbox", { name: "Key" }).inputValue(), "text/\\xe2\\x80\\xae");
  // So does any other text that quotes a user.
  await page.goto(`${eu.url}#data?keyspace=no%E2%80%AEwhere&key=a`);
  // Each level shows its own alert until all four have failed alike.
  await shows(details(), /^a in no\\xe2\\x80\\xaewhereThere is no keyspace/);
  await shows(region("Keys").getByRole("alert"), "There is no keyspace");
  assert.doesNotMatch(await page.locator("main").textContent(), /\u202e/);
});

test("the columns name their key, and a link restores the fields", async () => {
  page = await open(browser, eu, "data?keyspace=pages");
  const [field, link] = [page.getByRole("textbox", { name: "Key" }), page.getByRole("link", { name: "a/10" })];
  await link.click();
  await compared();
  await field.fill("a/11");
  await shows(details().getByRole("heading"), /^a\/10 in pages$/);
  await link.click();
  assert.equal(await field.inputValue(), "a/10");
  // That click has added no step to the history.
  await page.goBack();
  await details().waitFor({ state: "detached" });
  assert.equal(await field.inputValue(), "");
});

test("Enter on a row moves the focus to its details, and on Next to the list", async () => {
  page = await open(browser, eu, "data?keyspace=pages", { viewport: { width: 1024, height: 400 } });
  // The second time, the address stays the same.
  for (let time = 0; time < 2; time++) await enter(page.getByRole("link", { name: "q/19" }), details());
  await compared();
  await enter(page.getByRole("link", { name: "Next" }), page.getByRole("group", { name: "Listed keys" }));
  await go("Ranges");
  await enter(row("Ranges", "shop").last().getByRole("link"), details());
  await shows(details(), "of shopfrom p to the end");
  await go("Load");
  await enter(region("Heat map").getByRole("link").last(), details());
});

test("no view is wider than 1,024 pixels, and the colours follow the system", async () => {
  page = await open(browser, eu);
  for (const view of VIEWS) {
    await go(view);
    await eventually(`the title names ${view}`, async () => (await page.title()).startsWith(view));
    await loaded();
    const overflows = (all) => all.filter((of) => of.scrollWidth > of.clientWidth).map((of) => of.textContent);
    assert.deepEqual(await page.locator("html, .table").evaluateAll(overflows), []);
  }
  const background = () => page.evaluate(() => getComputedStyle(document.body).backgroundColor);
  const light = await background();
  await page.emulateMedia({ colorScheme: "dark" });
  await eventually("the background changes", async () => (await background()) !== light);
});

test("other host names, other sites, writes and bad parameters are refused", async () => {
  const stranger = await browser.newPage();
  for (const path of ["/", "/api/get?level=strict&key=YQ=="]) {
    const response = await stranger.goto(eu.url.replace("127.0.0.1", "other.test") + path);
    assert.equal(response.status(), 421);
    assert.match(await response.text(), /refuses this host name/);
  }
  await stranger.close();
  assert.equal((await api("status", { "sec-fetch-site": "cross-site" })).status, 403);
  assert.equal((await fetch(`${eu.url}/api/status`, { method: "POST" })).status, 405);
  assert.equal((await fetch(`${eu.url}/types.js`)).status, 404);
  const long = encodeURIComponent(btoa("k".repeat(4097)));
  for (const path of [
    "none",
    "get?level=x&key=YQ==",
    "get?level=strict&key=*",
    "get?level=strict",
    `get?level=strict&key=${long}`,
    "explain-range?range=-1",
    "plan?join=",
    "sizes?ranges=1,x",
    "events?kind=x",
  ]) {
    const response = await api(path);
    assert.equal(response.status, 400, path);
    assert.match((await response.json()).error.reason, /^[A-Z_]+$/);
  }
});

test("in a region that is cut off the levels differ, and they converge after it heals", async () => {
  await cluster.run("put cart book -k shop");
  page = await open(browser, ap, "data?keyspace=shop&key=cart");
  await shows(region("sequential"), "book");
  cluster.toggle();
  await page
    .getByText(new RegExp(`${ap.name} is cut off from n\\d, n\\d. Its last contact was [\\d.]+ m?s ago`))
    .waitFor();
  await cluster.run("put cart lamp -k shop --level causal --region ap", { node: ap });
  await page.getByText("The levels differ").waitFor();
  await region("strict").getByRole("alert").waitFor();
  await shows(region("sequential").locator("pre"), "book");
  for (const level of ["causal", "eventual"]) await shows(region(level), /differs.*lamp.*Unfolded1 write/);

  await go("Local writes");
  await shows(row("Unfolded writes by origin", `${ap.name}ap`), /ap1.*unreachable/);
  await shows(row("Unfolded writes by origin", `${eu.name}eu`), "not known");
  await shows(region("Oldest, by range"), "shop");
  for (const [view, card, text] of [
    ["Ranges", "Ranges", "unreachable"],
    ["Load", "Heat map", /No report from.*shop/],
    ["Cluster", "Nodes", "Unreachable for"],
    ["Cluster", "Round trips", /ap–unreachableunreachableeuunreachable–not known/],
  ]) {
    await go(view);
    await shows(region(card), text);
  }

  // The view returns to its key.
  await go("Data");
  await shows(page.locator(".command"), `put cart VALUE --keyspace shop --region ap --to ${ap.address}`);
  cluster.toggle();
  await page.getByText("All four levels agree").waitFor();
  for (const level of LEVELS) assert.equal(await region(level).locator("pre").textContent(), "lamp");
  await go("Local writes");
  await shows(region("Oldest, by range"), "hold no unfolded write");
});

test("a killed node appears with the verdict of admin status, and blanks no view", async () => {
  page = await open(browser, eu);
  await shows(region("Health"), /^Healthy/);
  await shows(row("Nodes", us.address), "free");
  process.kill(us.pid, "SIGKILL");
  await shows(row("Nodes", us.address), /Unreachable for.*free/);
  await shows(page.getByRole("img", { name: "with 0 broken links" }), "us: unreachable");
  await shows(region("Round trips").getByRole("row"), /^eu.+–unreachable$/);
  await shows(region("Health"), new RegExp(`^Not healthy.*${us.name}`));
  await eventually("the console and the command name the same problems", async () => {
    const { stdout } = await cluster.run("admin status --output json").catch((error) => error);
    const problems = JSON.parse(stdout).health.problems.map((problem) => `${problem}.`.toLowerCase());
    assert.deepEqual(
      (await region("Health").getByRole("listitem").allTextContents()).map((text) => text.toLowerCase()),
      problems,
    );
    return true;
  });
  const cards = [
    ["Load", "Heat map", /No report from.*shop/],
    ["Ranges", "Ranges", `${us.name} unreachable`],
    ["Local writes", "Unfolded writes by origin", /No report from.*eu0/],
    ["Data", "Keys", "bold"],
  ];
  for (const [view, card, text] of cards) {
    await go(view);
    await shows(region(card), text);
  }
  await page.goto(`${eu.url}#ranges?keyspace=shop&key=kettle`);
  await shows(region("Predicted latency"), "These times may not hold now");
});

test("when its own node hangs, the page keeps its data and stops giving a verdict", async () => {
  page = await open(browser, eu);
  await shows(row("Nodes", ap.address), "free");
  process.kill(eu.pid, "SIGSTOP");
  await page.getByText(/This node does not respond. The page shows what it received [\d.]+ s ago/).waitFor();
  await shows(page.getByRole("banner"), "Unknown");
  await shows(region("Health"), /^Unknownlast known: not healthy/);
  await shows(row("Nodes", ap.address), "free");
  process.kill(eu.pid, "SIGCONT");
  await page.getByText("This node does not respond").waitFor({ state: "detached" });
});
