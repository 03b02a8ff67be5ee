/** The options that each call applies. In plain JavaScript, no compiler checks them. */

import { invalid } from "./errors.js";
import { warn } from "./warn.js";

const LIMITS = ["timeoutMs", "signal"];
const READ = [...LIMITS, "level", "accept", "maxStalenessMs", "fullReceipt", "traceparent"];
const CONDITIONAL = [...LIMITS, "level", "ackReplicas", "fullReceipt", "traceparent", "ttlMs"];
const WRITE = [...LIMITS, "level", "accept", "ackReplicas", "fullReceipt", "traceparent"];
const EXPIRING = [...WRITE, "ttlMs"];
const DEFAULTS = ["timeoutMs", "level", "accept", "maxStalenessMs", "ackReplicas", "fullReceipt", "traceparent", "ttlMs"];
const QUERY = [...READ, "start", "end", "where"];
const AGGREGATE = [...QUERY, "sum", "min", "max", "top", "topBy"];
const WATCH = [...LIMITS, "level", "initial", "position"];
const LOCK = [...LIMITS, "ttlMs", "value", "keyspace", "ackReplicas"];
const KEYSPACE = [...LIMITS, "type", "group", "logOnly", "defaultLevel", "defaultTtlMs", "ranges", "place"];

const APPLIED = {
  connect: [...DEFAULTS, "signal", "token", "maxInFlight"],
  keyspace: DEFAULTS,
  join: LIMITS,
  get: READ,
  getMany: READ,
  getPart: READ,
  scan: [...QUERY, "reverse", "keysOnly", "limit"],
  count: AGGREGATE,
  aggregate: AGGREGATE,
  put: [...EXPIRING, "context"],
  delete: [...WRITE, "context"],
  compareAndSet: CONDITIONAL,
  update: [...LIMITS, "ttlMs", "ackReplicas"],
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
  commit: LIMITS,
  transaction: LIMITS,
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
};

export type CallName = keyof typeof APPLIED;

// Programs share one object with these among calls. Where a call does not apply one, it cannot change the result.
const SHARED = DEFAULTS.filter((name) => name !== "timeoutMs");
const HARMLESS: Partial<Record<CallName, string[]>> = {
  get: [...SHARED, "context"],
  count: [...SHARED, "reverse", "keysOnly"],
  aggregate: [...SHARED, "reverse", "keysOnly"],
  touch: ["maxStalenessMs"],
  persist: ["maxStalenessMs"],
  commit: ["level", "accept", "maxStalenessMs"],
  transaction: ["level", "accept", "maxStalenessMs"],
  createKeyspace: [],
  ensureKeyspace: [],
};
const ALIASES: Record<string, string> = {
  min: "least",
  max: "most",
  level: "defaultLevel",
  ttl: "defaultTtlMs",
  ttlMs: "defaultTtlMs",
};

/** Rejects an option that the call does not apply, or warns if it cannot change the result. */
export function checkOptions(call: CallName, options: object): void {
  if (typeof options !== "object" || options === null) throw invalid(`the options of \`${call}\` must be an object`);
  const applied = APPLIED[call];
  for (const [name, value] of Object.entries(options)) {
    if (applied.includes(name) || value === undefined || value === null) continue;
    if ((HARMLESS[call] ?? SHARED).includes(name)) {
      warn(`the option \`${name}\` has no effect on \`${call}\``);
    } else {
      const near = applied.find((other) => other === `${name}Ms` || other === ALIASES[name]);
      throw invalid(`\`${call}\` has no option \`${name}\`${near ? `: use \`${near}\`` : ""}`);
    }
  }
}

/** A transaction is one command, so its writes cannot have their own limits or level. */
export function checkTransactWrite(own: object, shared: object): void {
  for (const [name, value] of Object.entries(own)) {
    if (!WRITE.includes(name) || value === undefined || value === Reflect.get(shared, name)) continue;
    if (name === "level" || name === "accept") warn(`the option \`${name}\` has no effect on a write of \`transact\``);
    else throw invalid(`a write of a transaction has no option \`${name}\`: pass it to \`transact\``);
  }
}
