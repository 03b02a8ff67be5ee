/** Connection URLs. No error quotes a URL, because any part of a malformed one may belong to the password. */

import { unescape } from "node:querystring";

import { level } from "./arguments.js";
import { invalid } from "./errors.js";
import type { Level } from "./options.js";
import { Tls } from "./tls.js";

const SCHEME = "latitude://";
const PARAMETERS = ["level", "region", "ca", "cert", "key"];
const HOST = /^(\[[0-9a-fA-F:.]+\]|[\w.-]+)(?::([0-9]{1,5}))?$/;

// A global, because a test runner may load this module again.
const globals = globalThis as Record<symbol, Set<string> | undefined>;
/** The addresses of this process's running fixtures, whose clients ignore exported credentials. */
export const fixtureAddresses = (globals[Symbol.for("latitude.fixtures")] ??= new Set());

/** A parsed URL, completed from the environment. */
export interface Url {
  seeds: string[];
  keyspace: string;
  level: Level | undefined;
  region: string;
  tls: Tls | undefined;
  authorization: string | undefined;
}

export function parse(text: string, token: string | undefined): Url {
  if (!text.trim().startsWith(SCHEME)) {
    throw invalid("write the URL like latitude://ada@eu1:7400,us1:7400/orders?level=causal");
  }
  const [path, query] = split(text.trim().slice(SCHEME.length), "?");
  const [authority, keyspace] = split(path, "/");
  const at = authority.lastIndexOf("@");
  const [user, password] = split(authority.slice(0, Math.max(at, 0)), ":");
  if (keyspace.includes("@") || (password && !user)) {
    throw invalid("write USER:PASSWORD@ before the hosts, with %2F for `/` and %3F for `?`");
  }
  const given = parameters(query);
  level(given.get("level"));
  const hosts = authority.slice(at + 1).split(",");
  const seeds = [...new Set(hosts.map(seed))];
  const env = seeds.every((address) => fixtureAddresses.has(address)) ? {} : process.env;
  const file = (name: string) => given.get(name) ?? env[`LATITUDE_${name.toUpperCase()}`];
  const [ca, cert, key] = ["ca", "cert", "key"].map(file);
  if (cert && !ca) throw invalid("`cert` needs `ca`, the CA certificate of the cluster");
  const header = authorization(unescape(user), unescape(password), token, env);
  if (header && !ca) throw invalid("passwords and tokens are sent only over TLS: add ?ca=FILE to the URL");
  return {
    seeds,
    keyspace: unescape(keyspace.replace(/\/+$/, "")),
    level: given.get("level") as Level | undefined,
    region: given.get("region") ?? "",
    tls: ca ? new Tls(ca, cert, key) : undefined,
    authorization: header,
  };
}

function split(text: string, separator: string): [string, string] {
  const at = text.indexOf(separator);
  return at < 0 ? [text, ""] : [text.slice(0, at), text.slice(at + 1)];
}

function parameters(query: string): Map<string, string> {
  const given = new Map<string, string>();
  for (const parameter of query.split("&").filter(Boolean)) {
    const [name, value] = split(parameter, "=");
    if (!PARAMETERS.includes(name)) throw invalid("the parameters of a URL are level, region, ca, cert and key");
    if (given.has(name) || !value) throw invalid(`\`${name}\` needs exactly one value`);
    given.set(name, unescape(value));
  }
  return given;
}

function seed(host: string): string {
  const [, name, port = "7400"] = HOST.exec(host) ?? [];
  if (!name || Number(port) < 1 || Number(port) > 65535) {
    throw invalid("write the hosts of the URL as HOST or HOST:PORT, separated by commas");
  }
  return `${name}:${port}`;
}

function authorization(
  user: string,
  password: string,
  token: string | undefined,
  env: NodeJS.ProcessEnv,
): string | undefined {
  if (user) {
    const secret = password || env.LATITUDE_PASSWORD;
    if (!secret) throw invalid("the user has no password: set LATITUDE_PASSWORD");
    return `Basic ${Buffer.from(`${user}:${secret}`).toString("base64")}`;
  }
  const bearer = (token || env.LATITUDE_TOKEN)?.trim();
  if (bearer && !/^[ -~]+$/.test(bearer)) throw invalid("the login token contains invalid characters");
  return bearer ? `Bearer ${bearer}` : undefined;
}
