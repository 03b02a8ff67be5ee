// Draws the page from its address and the latest replies, and redraws it whenever either changes.

/** @import { Failure, Feed } from "./api.js" */
/** @import { Child } from "./dom.js" */
/** @import { Status } from "./types.js" */
import { POLL_MS, contact, feed, now, poll, refresh, withFeeds } from "./api.js";
import { h, patch } from "./dom.js";
import { duration, nodeList, nodeName, sentence } from "./format.js";
import { hasPast, record, recordPast } from "./history.js";
import { login, loginForm, signIn, signOut } from "./login.js";
import { href, prose } from "./parts.js";
import { cluster } from "./views/cluster.js";
import { data } from "./views/data.js";
import { load } from "./views/load.js";
import { local } from "./views/local.js";
import { ranges } from "./views/ranges.js";

/** @typedef {{name: string, title: string, draw: (parameters: Record<string, string>) => Child[]}} View */

/** @type {[View, ...View[]]} */
const VIEWS = [
  { name: "cluster", title: "Cluster", draw: cluster },
  { name: "load", title: "Load", draw: load },
  { name: "ranges", title: "Ranges", draw: ranges },
  { name: "local", title: "Local writes", draw: local },
  { name: "data", title: "Data", draw: data },
];

/**
 * The last parameters of each view, to which its link returns.
 * @type {Map<View, Record<string, string>>}
 */
const visited = new Map();
let isDrawQueued = false;

/** @param {string} address */
function parse(address) {
  const [name = "", ...query] = address.slice(1).split("?");
  return { name, parameters: Object.fromEntries(new URLSearchParams(query.join("?"))) };
}

function page() {
  const brand = h("a.brand", { href: "#cluster" }, h("img", { src: "icon.svg", alt: "" }), "Latitude");
  if (login.isOpen) {
    visited.clear();
    return h("div", { id: "page" }, h("header.top", {}, brand), h("main", {}, loginForm()));
  }
  const { name, parameters } = parse(location.hash);
  const view = VIEWS.find((of) => of.name === name) ?? VIEWS[0];
  // The history continues in every view.
  const [status, report] = [feed("status"), feed("load")];
  if (report.data) record(report.data, report.at);
  const past = hasPast() ? undefined : feed("history", { latencies: "true" });
  if (past?.data) recordPast(past.data, past.at);
  const { isLost, at } = contact();
  visited.set(view, parameters);
  document.title = `${view.title} · Latitude`;
  const links = VIEWS.map((of) =>
    h(
      "a",
      of === view ? { href: href(of.name), "aria-current": "page" } : { href: href(of.name, visited.get(of)) },
      of.title,
    ),
  );
  const account = h("button.quiet", { id: "sign-out" }, login.isSignedIn ? "Sign out" : "Sign in");
  return h(
    "div",
    { id: "page" },
    h(
      "header.top",
      {},
      brand,
      h("nav", { "aria-label": "Views" }, links),
      summary(status, isLost),
      login.name && h("small.clipped", { title: "You are signed in as this user" }, login.name),
      location.protocol === "https:" && account,
    ),
    isLost ? lostBanner(status.data, at) : status.data && nodeBanner(status.data),
    // With the id in the address, the browser would start the tab order here, after the navigation.
    h(
      isLost ? "main.lost" : "main",
      { id: `view-${view.name}` },
      h("h1.unseen", { tabindex: -1 }, view.title),
      view.draw(parameters),
    ),
  );
}

/**
 * @param {Feed<Status>} status
 * @param {boolean} isLost
 */
function summary({ data, error }, isLost) {
  if (!data) return h("div.summary");
  const [kind, text] =
    isLost || error ? ["warn", "Unknown"] : data.health?.healthy ? ["good", "Healthy"] : ["bad", "Not healthy"];
  const where = data.node > 0 && `${nodeName(data.node)} in ${data.region}`;
  return h("div.summary", {}, where, h(`a.badge.${kind}`, { href: "#cluster", "aria-live": "polite" }, text));
}

/**
 * @param {Status | undefined} data
 * @param {number} at The time of the last reply, or 0.
 */
function lostBanner(data, at) {
  const age = at > 0 ? ` The page shows what it received ${duration(now() - at)} ago.` : "";
  const others = data?.nodes.filter((node) => node.live && node.node !== data.node).slice(0, 5) ?? [];
  const links = others.flatMap((node) => [
    " ",
    h("a", { href: `${location.protocol}//${node.address}/console/` }, nodeName(node.node)),
  ]);
  const text = [h("strong", {}, "This node does not respond."), age, links.length > 0 && " Try the console of"];
  return h("p.banner.bad", {}, text, links);
}

/** @param {Status} status */
function nodeBanner({ node, nodes, not_serving }) {
  if (not_serving)
    return h("p.banner.warn", {}, h("strong", {}, "This node does not serve."), " ", prose(sentence(not_serving)));
  const members = nodes.filter(({ state }) => state !== "gone");
  const silent = members.filter(({ live }) => !live);
  if (silent.length === 0 || silent.length * 2 < members.length) return undefined;
  const age = duration(Math.min(...silent.map((of) => of.silent_ms ?? 0)));
  return h(
    "p.banner.warn",
    {},
    h("strong", {}, `${nodeName(node)} is cut off from ${nodeList(silent.map((of) => of.node))}.`),
    ` Its last contact was ${age} ago. This page may be stale, so check another node before you repair anything.`,
  );
}

function draw() {
  isDrawQueued = false;
  const old = document.getElementById("page");
  const hadLogin = document.getElementById("login") !== null;
  if (old) patch(old, withFeeds(page));
  if (login.isOpen && !hadLogin) document.querySelector("input")?.focus();
  if (!document.hidden) poll(onReply);
}

/** Replies that arrive together cause one redraw. */
function drawSoon() {
  if (!isDrawQueued) requestAnimationFrame(draw);
  isDrawQueued = true;
}

/** @param {Failure | undefined} error */
function onReply(error) {
  // Without credentials a refusal is no news, and its message is for the command line.
  if (error?.status === 401) signOut(login.isSignedIn ? error.message : "");
  drawSoon();
}

/**
 * Unlike a change of `location`, this causes no event.
 * @param {string} address
 */
function setAddress(address) {
  if (new URL(address, location.href).href !== location.href) history.pushState(null, "", address);
}

/** Draws the page after a link or a step in the history. Text that was typed but not sent would contradict it. */
function arrive() {
  draw();
  for (const form of document.forms) if (form.id !== "login") form.reset();
}

/**
 * Moves the focus and the window to a part of the view, or else to the view's start.
 * @param {string} [id]
 */
function reveal(id = "") {
  const part = document.getElementById(id) ?? document.querySelector("h1");
  // The details of a range or a key are at the top of their view.
  if (id === "list") part?.closest(".card")?.scrollIntoView();
  else scrollTo(0, 0);
  part?.focus();
}

/**
 * A link to the current address counts too, although the browser would ignore it.
 * @param {HTMLAnchorElement} link
 */
function follow(link) {
  const isNewView = parse(link.hash).name !== parse(location.hash).name;
  // The redraw may reuse the element for another link.
  const [{ focus }, isInView] = [link.dataset, link.closest("main") !== null];
  setAddress(link.hash);
  arrive();
  if (!isInView) scrollTo(0, 0);
  else if (focus || isNewView) reveal(focus);
}

/** @param {HTMLFormElement} form */
function submit(form) {
  const fields = Object.fromEntries([...new FormData(form)].map(([name, value]) => [name, String(value)]));
  if (form.id !== "login") {
    const { name, parameters } = parse(form.dataset.href ?? "");
    setAddress(href(name, { ...parameters, ...fields }));
    refresh();
    draw();
  } else if (!login.isBusy) {
    void signIn(fields).then(draw);
    draw();
  }
}

addEventListener("submit", (event) => {
  event.preventDefault();
  if (event.target instanceof HTMLFormElement) submit(event.target);
});
addEventListener("change", ({ target }) => {
  if (target instanceof HTMLSelectElement && target.form) submit(target.form);
});
addEventListener("click", (event) => {
  if (!(event.target instanceof Element)) return;
  const link = event.target.closest("a[href^='#']");
  if (link instanceof HTMLAnchorElement && !(event.ctrlKey || event.metaKey || event.shiftKey || event.altKey)) {
    event.preventDefault();
    follow(link);
  } else if (event.target.id === "sign-out") {
    signOut("");
    draw();
  }
});
addEventListener("hashchange", ({ oldURL }) => {
  const [before, after] = [parse(new URL(oldURL).hash), parse(location.hash)];
  arrive();
  const isNew = ["range", "key"].some((name) => before.parameters[name] !== after.parameters[name]);
  if (!login.isOpen && (isNew || before.name !== after.name)) reveal("details");
});
document.addEventListener("visibilitychange", drawSoon);
setInterval(() => {
  if (!document.hidden) poll(onReply);
}, 200);
// Ages advance while no reply arrives.
setInterval(drawSoon, POLL_MS);
draw();
