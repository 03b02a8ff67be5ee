/** The options that each call applies. In plain JavaScript, no compiler checks them. */

import { invalid } from "./errors.js";
import { warn } from "./warn.js";

const LIMITS = ["timeoutMs", "signal"];
const READ = [...LIMITS, "level", "accept", "maxStalenessMs", "fullReceipt", "traceparent"];
const CONDITIONAL = [...LIMITS, "level", "ackReplicas", "fullReceipt", "traceparent", "ttlMs"];
const WRITE = [...LIMITS, "level", "accept", "ackReplicas", "fullReceipt", "traceparent"];
const EXPIRING = [...WRITE, "ttlMs"];
const DEFAULTS = ["timeoutMs", "level", "accept", "maxStalenessMs", "ackReplicas", "fullReceipt", "traceparent", "ttlMs"];
const QUERY = [...READ, "start", "end", "where", "snapshot"];
const ROWS = ["after", "reverse", "keysOnly", "limit"];
const AGGREGATE = [...QUERY, "sum", "min", "max", "top", "topBy"];
const WATCH = [...LIMITS, "level", "initial", "position", "everyChange", "sinceMs"];
const LOCK = [...LIMITS, "ttlMs", "value", "keyspace", "ackReplicas"];
const SETTINGS = ["type", "group", "logOnly", "defaultLevel", "defaultTtlMs", "ranges", "place", "valueLimit", "keepChangesMs"];
const KEYSPACE = [...LIMITS, ...SETTINGS];

const APPLIED = {
  connect: [...DEFAULTS, "signal", "token", "maxInFlight"],
  keyspace: DEFAULTS,
  join: LIMITS,
  get: READ,
  getMany: READ,
  getPart: READ,
  scan: [...QUERY, ...ROWS],
  "tx.scan": ["start", "end", ...ROWS],
  count: AGGREGATE,
  aggregate: AGGREGATE,
  put: [...EXPIRING, "keepExpiry", "context"],
  putIfAbsent: CONDITIONAL,
  delete: [...WRITE, "context"],
  deletePrefix: LIMITS,
  compareAndSet: [...CONDITIONAL, "keepExpiry"],
  update: [...LIMITS, "ttlMs", "keepExpiry", "ackReplicas"],
  add: [...EXPIRING, "least", "most"],
  reset: CONDITIONAL,
  setAdd: EXPIRING,
  setRemove: EXPIRING,
  mapPut: EXPIRING,
  mapRemove: EXPIRING,
  enable: EXPIRING,
  disable: EXPIRING,
  edit: EXPIRING,
  touch: WRITE,
  persist: WRITE,
  transact: CONDITIONAL,
  commit: [...LIMITS, "traceparent"],
  transaction: [...LIMITS, "repeatable", "traceparent"],
  read: [...LIMITS, "level", "traceparent"],
  batch: [...DEFAULTS, "signal"],
  watch: [...WATCH, "start", "end"],
  watchKey: WATCH,
  tryLock: LOCK,
  lock: [...LOCK, "waitMs"],
  observe: ["signal", "keyspace"],
  take: [...LIMITS, "perMs", "burst", "tokens"],
  createKeyspace: KEYSPACE,
  ensureKeyspace: KEYSPACE,
  listKeyspaces: LIMITS,
  dropKeyspace: LIMITS,
  setHome: [...LIMITS, "survive"],
};

export type CallName = keyof typeof APPLIED;

const KNOWN = new Set(Object.values(APPLIED).flat());
// These calls ignore only the listed options.
const HARMLESS: Partial<Record<CallName, string[]>> = {
  touch: ["maxStalenessMs"],
  persist: ["maxStalenessMs"],
  commit: ["level", "accept", "maxStalenessMs"],
  transaction: ["level", "accept", "maxStalenessMs"],
  read: ["accept"],
  "tx.scan": ["level", "accept", "maxStalenessMs", "snapshot"],
  deletePrefix: ["level", "accept", "maxStalenessMs"],
  createKeyspace: [],
  ensureKeyspace: [],
  watchKey: DEFAULTS,
};
// A write that ignored such an option would never expire, lose its condition, or reach another keyspace.
const EXPIRY = /^(ttl|expires?_?(in|after)|[ep]x$)/i;
const RESTRICTION = /^(least|most|where|keyspace|keep_?[eE]xpiry|[nx]x|[NX]X|if[A-Z_].*)$/;
const ALIASES: Record<string, string> = {
  min: "least",
  max: "most",
  minimum: "least",
  maximum: "most",
  keepTtl: "keepExpiry",
  KEEPTTL: "keepExpiry",
  level: "defaultLevel",
  ttl: "defaultTtlMs",
  ttlMs: "defaultTtlMs",
};

/** Programs share one object among calls, so an option of another call only warns, unless it would change the data. */
export function checkOptions(call: CallName, options: object): void {
  check(call, options, (name) => KNOWN.has(name));
}

/** Like `checkOptions`, for an object that may have any other properties: a configuration, an item or an entry. */
export function checkRecord(call: CallName, record: object): void {
  check(call, record, () => true);
}

/** Rejects an option that asks for TLS. Call it for a connection without TLS. */
export function checkPlaintext(options: object): void {
  const name = ["ca", "cert", "tls", "ssl"].find((option) => Reflect.get(options, option));
  if (name) throw invalid(`\`connect\` has no option \`${name}\`, and would connect without TLS: add ?ca=FILE to the URL`);
}

function check(call: CallName, options: object, mayBeUnrelated: (name: string) => boolean): void {
  if (typeof options !== "object" || options === null) throw invalid(`the options of \`${call}\` must be an object`);
  const applied = APPLIED[call];
  for (const [name, value] of Object.entries(options)) {
    if (applied.includes(name) || value === undefined || value === null) continue;
    const near = applied.find((other) => other === `${name}Ms` || other === ALIASES[name]);
    const advice = near ? `: use \`${near}\`` : "";
    const isHarmless = HARMLESS[call]?.includes(name) ?? (mayBeUnrelated(name) && !changesData(call, near ?? name));
    if (!isHarmless) throw invalid(`\`${call}\` has no option \`${name}\`${advice}`);
    warn(`the option \`${name}\` has no effect on \`${call}\`${advice}`);
  }
}

function changesData(call: CallName, name: string): boolean {
  const applied = APPLIED[call];
  if (EXPIRY.test(name)) return applied.includes("ttlMs");
  // A configuration often has the name that the program then passes to `keyspace`.
  if (name === "keyspace" && (call === "connect" || call === "keyspace")) return false;
  const isWrite = applied.includes("ackReplicas");
  return isWrite && RESTRICTION.test(name);
}

/** A transaction is one command, so its writes cannot have their own limits or level. */
export function checkTransactWrite(own: object, shared: object): void {
  for (const [name, value] of Object.entries(own)) {
    if (!WRITE.includes(name) || value === undefined || value === Reflect.get(shared, name)) continue;
    if (name === "level" || name === "accept") warn(`the option \`${name}\` has no effect on a write of \`transact\``);
    else throw invalid(`a write of a transaction has no option \`${name}\`: pass it to \`transact\``);
  }
}
