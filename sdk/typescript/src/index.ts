/** The client of the Latitude key-value database. */

export type { Aggregate, Numeric } from "./aggregate.js";
export { Client, connect } from "./client.js";
export { type Data, text } from "./data.js";
export { LatitudeError, LockLostError, type Outcome, UnknownOutcomeError } from "./errors.js";
export { json, type VersionJson } from "./json.js";
export { key, type KeyPart, parseKey } from "./keys.js";
export type { KeyspaceInfo } from "./keyspaces.js";
export type { Guard } from "./lock.js";
export type { Leader } from "./observe.js";
export * as ops from "./ops.js";
export type { Condition, Edit, Operation } from "./ops.js";
export type * from "./options.js";
export type { Entry, Part, Receipt, Stored, Taken, Version, WatchEvent, Written } from "./results.js";
export type { Changes, Transaction, View } from "./transaction.js";
export { parseVersion } from "./version.js";
export type { Watch } from "./watch.js";
