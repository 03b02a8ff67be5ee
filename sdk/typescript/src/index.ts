/** The client of the Latitude key-value database. */

export type { Aggregate, Numeric } from "./aggregate.js";
export { Client, connect } from "./client.js";
export { type Data, text } from "./data.js";
export { LatitudeError, LockLostError, type Outcome, UnknownOutcomeError } from "./errors.js";
export type { Guard } from "./lock.js";
export * as ops from "./ops.js";
export type { Condition, Operation } from "./ops.js";
export type * from "./options.js";
export type { Entry, Receipt, Stored, Taken, Version, WatchEvent, Written } from "./results.js";
export type { Watch } from "./watch.js";
