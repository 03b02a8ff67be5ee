// A small Express site, and a browser for it.

import assert from "node:assert/strict";
import { once } from "node:events";
import { setTimeout } from "node:timers/promises";
import { promisify } from "node:util";

import express from "express";
import { LatitudeStore } from "latitude/express";

export const SECRET = "the secret of the site";
export const [LOGIN, TOKEN] = ["connect.sid", "connect.sid_token"];
// No request of a working cluster reaches this timeout, even on a busy machine.
export const PATIENT_MS = 60_000;

export const call = (req, method) => promisify(req.session[method]).call(req.session);

/** Serves the site with a middleware for sessions. `addRoutes` gets the application. */
export async function serve(sessions, addRoutes = () => {}) {
  const app = express().use(sessions);
  const page = ({ session }, res) => res.send(session.user ? [session.user, ...(session.cart ?? [])].join(" ") : "anonymous");
  app.get("/", page);
  app.get("/login/:user", async (req, res) => {
    await call(req, "regenerate");
    req.session.user = req.params.user;
    page(req, res);
  });
  app.get("/add/:item", (req, res) => {
    if (req.session.user) (req.session.cart ??= []).push(req.params.item);
    page(req, res);
  });
  app.get("/logout", async (req, res) => {
    await call(req, "destroy");
    res.send("bye");
  });
  addRoutes(app);
  app.use((error, req, res, next) => (res.headersSent ? next(error) : res.status(500).send(error.reason ?? error.message)));
  const server = app.listen(0, "127.0.0.1");
  await once(server, "listening");
  return { address: `http://127.0.0.1:${server.address().port}`, stop: () => server.close().closeAllConnections() };
}

/** The site with the settings of the guide. */
export async function start(storeOptions, options = {}, addRoutes = undefined) {
  const store = new LatitudeStore({ timeoutMs: PATIENT_MS, ...storeOptions });
  const site = await serve(store.middleware({ secret: SECRET, ...options }), addRoutes);
  return { store, address: site.address, stop: () => (site.stop(), store.close()) };
}

export class Browser {
  /** The `Set-Cookie` headers of the last response. */
  received = [];

  constructor(cookies = []) {
    this.cookies = new Map(cookies);
  }

  /** The id of the login. */
  get id() {
    return /^s:(.*)\./.exec(decodeURIComponent(this.cookies.get(LOGIN)))[1];
  }

  copy(...names) {
    return new Browser([...this.cookies].filter(([name]) => !names.length || names.includes(name)));
  }

  /** The text of a page. That of an error starts with its status. */
  async get(site, path = "/") {
    const cookie = [...this.cookies].map((pair) => pair.join("=")).join("; ");
    const response = await globalThis.fetch(site.address + path, { headers: { cookie }, redirect: "manual" });
    this.received = response.headers.getSetCookie();
    for (const header of this.received) {
      const [, name, value] = /^(.*?)=([^;]*)/.exec(header);
      if (Date.parse(/Expires=([^;]*)/.exec(header)?.[1]) < Date.now()) this.cookies.delete(name);
      else this.cookies.set(name, value);
    }
    return `${response.status < 400 ? "" : `${response.status} `}${await response.text()}`;
  }

  async sees(site, path, expected) {
    assert.equal(await this.get(site, path), expected);
  }
}

/** Repeats `check` until it passes. */
export async function eventually(check) {
  for (const deadline = Date.now() + PATIENT_MS; ; await setTimeout(100)) {
    try {
      return await check();
    } catch (error) {
      if (Date.now() > deadline) throw error;
    }
  }
}
