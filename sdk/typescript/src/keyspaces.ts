/** Manages keyspaces and their homes through the admin service. */

import { create, equals, fromBinary } from "@bufbuild/protobuf";

import { level, milliseconds, natural, serialize } from "./arguments.js";
import { Backoff, OVERLOAD_PAUSE_MS_MAX } from "./backoff.js";
import { Context } from "./call.js";
import { encode, text } from "./data.js";
import { invalid, LatitudeError, unfinished, UnknownOutcomeError } from "./errors.js";
import { Failure } from "./failure.js";
import * as pb from "./generated/latitude/v1/admin_pb.js";
import type { Nodes } from "./nodes.js";
import type { HomeOptions, KeyspaceSettings, Level, ValueType } from "./options.js";
import { levelName } from "./results.js";
import { Session } from "./session.js";
import { now, sleep, within } from "./wait.js";
import { warn } from "./warn.js";

// In the order of their numbers in the protocol, from 1.
const TYPES: ValueType[] = ["register", "siblings", "counter", "set", "map", "flag"];
const PAUSE_MS = 250;

/** A keyspace that exists. */
export interface KeyspaceInfo {
  name: string;
  type: ValueType;
  group: string;
  logOnly: boolean;
  defaultLevel: Level;
  defaultTtlMs: number | undefined;
  ranges: number;
  place: Record<string, number>;
  /** The maximum size of a value in bytes. */
  valueLimit: number;
  /** How long every change is kept. Absent if none is kept. */
  keepChangesMs?: number;
}

/** The admin requests of one call. */
export class Keyspaces {
  constructor(
    readonly nodes: Nodes,
    readonly deadline: number,
    readonly signal: AbortSignal | undefined,
  ) {}

  async create(name: string, settings: KeyspaceSettings): Promise<KeyspaceInfo> {
    const reply = await this.#call("CreateKeyspace", createRequest(name, settings));
    return info(fromBinary(pb.CreateKeyspaceReplySchema, reply).keyspace!);
  }

  async ensure(name: string, settings: KeyspaceSettings): Promise<KeyspaceInfo> {
    // Bad settings fail even if the keyspace exists.
    createRequest(name, settings);
    let found, unknown;
    for (let pauseMs = 0; !found; pauseMs = PAUSE_MS) {
      try {
        await sleep(pauseMs, this.signal);
        // Listing needs no quorum, and no right to create keyspaces.
        found = (await this.list()).find((keyspace) => keyspace.name === name) ?? (await this.create(name, settings));
      } catch (error) {
        if (!(error instanceof LatitudeError)) throw error;
        if (error instanceof UnknownOutcomeError) unknown = error;
        const mayExist = error === unknown || error.reason === "KEYSPACE_EXISTS";
        if (!mayExist || now() + PAUSE_MS >= this.deadline) throw unknown ?? error;
      }
    }
    checkPlacement(matching(found, settings), settings);
    return found;
  }

  async list(): Promise<KeyspaceInfo[]> {
    const reply = await this.#call("ListKeyspaces", serialize(pb.ListKeyspacesRequestSchema, {}));
    return fromBinary(pb.ListKeyspacesReplySchema, reply).keyspaces.map(info);
  }

  async drop(name: string): Promise<void> {
    await this.#call("DropKeyspace", serialize(pb.DropKeyspaceRequestSchema, { name }));
  }

  async setHome(keyspace: string, prefix: Uint8Array, region: string, { survive }: HomeOptions): Promise<void> {
    if (survive !== "zone" && survive !== "region") throw invalid("`survive` must be zone or region");
    const home = create(pb.HomeSchema, { prefix, region, survive: pb.Survive[survive === "zone" ? "ZONE" : "REGION"] });
    await this.#call("SetHome", serialize(pb.SetHomeRequestSchema, { keyspace, home }));
    try {
      for (let obstacle; (obstacle = await this.#obstacle(keyspace, home)); ) {
        if (now() + 2 * PAUSE_MS >= this.deadline) throw new LatitudeError("DEADLINE_EXCEEDED", obstacle);
        await sleep(PAUSE_MS, this.signal);
      }
    } catch (error) {
      throw unfinished(error, "the home is set, but not ready: repeat the call to wait longer");
    }
  }

  /** Empty if the home is ready. */
  async #obstacle(keyspace: string, wanted: pb.Home): Promise<string> {
    const reply = await this.#call("ListHomes", serialize(pb.ListHomesRequestSchema, { keyspace }));
    const { homes } = fromBinary(pb.ListHomesReplySchema, reply);
    const status = homes.find(({ home }) => home && equals(pb.HomeSchema, home, wanted));
    return status?.waitsFor ?? "the node does not list the home";
  }

  /** Retries at the home node. A change has no id, so it ends at an unknown outcome. */
  async #call(method: string, request: Uint8Array): Promise<Uint8Array> {
    const isChange = !method.startsWith("List");
    const backoff = new Backoff(this.nodes.budget, this.deadline, this.signal);
    for (;;) {
      const outcome = await this.#attempt(method, request, isChange);
      if (!(outcome instanceof Failure)) return outcome;
      const error = outcome.toError();
      if (isChange && outcome.mayHaveApplied) throw new UnknownOutcomeError(error);
      if (!outcome.isTemporary || !(await backoff.wait(outcome.retryAfterMs, OVERLOAD_PAUSE_MS_MAX))) throw error;
    }
  }

  async #attempt(method: string, request: Uint8Array, isChange: boolean): Promise<Uint8Array | Failure> {
    const { nodes, deadline, signal } = this;
    // An admin call reports no progress, so a command first replaces a dead link.
    await new Context(nodes, new Session(false)).join([], deadline, signal);
    const link = await nodes.connect(deadline, signal);
    if (link instanceof Failure) return link;
    try {
      const reply = link.connection.unary(`Admin/${method}`, request, Math.ceil(deadline - now()));
      const outcome = await within(reply, deadline - now(), signal);
      if (outcome instanceof Failure && outcome.isOfTheNode) nodes.switchFrom(link);
      return outcome ?? Failure.late(`no reply in time from ${link.connection.address}`);
    } catch (error) {
      throw isChange && error instanceof LatitudeError ? new UnknownOutcomeError(error) : error;
    }
  }
}

function createRequest(name: string, settings: KeyspaceSettings): Uint8Array {
  const { type = "register", group = "", logOnly, defaultLevel, defaultTtlMs, ranges, place = {}, valueLimit } = settings;
  const { keepChangesMs } = settings;
  if (!TYPES.includes(type)) throw invalid(`the types are ${TYPES.join(", ")}`);
  if (natural(valueLimit ?? 1, "valueLimit") < 1) throw invalid("`valueLimit` must be at least 1 byte");
  return serialize(pb.CreateKeyspaceRequestSchema, {
    name,
    type: TYPES.indexOf(type) + 1,
    groupSeparator: encode(group),
    logOnly,
    defaultLevel: level(defaultLevel),
    defaultTtlMs: defaultTtlMs === undefined ? 0n : BigInt(milliseconds(defaultTtlMs, "defaultTtlMs")),
    ranges,
    place: Object.entries(place).map(([region, replicas]) => ({ region, replicas })),
    valueLenMax: valueLimit,
    keepChangesMs: keepChangesMs === undefined ? 0n : BigInt(milliseconds(keepChangesMs, "keepChangesMs")),
  });
}

/** Compares the settings that cannot be changed. */
function matching(found: KeyspaceInfo, { type = "register", group = "", logOnly = false }: KeyspaceSettings): KeyspaceInfo {
  const wanted = { type, group, logOnly };
  const setting = (["type", "group", "logOnly"] as const).find((name) => found[name] !== wanted[name]);
  if (!setting) return found;
  const values = `${JSON.stringify(found[setting])}, not ${JSON.stringify(wanted[setting])}`;
  throw new LatitudeError("KEYSPACE_EXISTS", `the keyspace "${found.name}" exists with \`${setting}\` ${values}`);
}

function checkPlacement({ name, place }: KeyspaceInfo, settings: KeyspaceSettings): void {
  const [found, wanted] = [JSON.stringify(place), JSON.stringify(settings.place ?? {})];
  if (wanted === "{}" || wanted === found) return;
  const difference = `${found === "{}" ? "automatic" : found}, not ${wanted}`;
  const message = `the placement of the keyspace "${name}" is ${difference}: change it with \`latitude admin keyspace set\``;
  // Other numbers only warn, so that a program still starts while an operator changes them.
  const isInside = found !== "{}" && Object.keys(place).every((region) => Object.hasOwn(settings.place!, region));
  if (!isInside) throw new LatitudeError("KEYSPACE_EXISTS", message);
  warn(message);
}

function info(raw: pb.KeyspaceStatus): KeyspaceInfo {
  return {
    name: raw.name,
    type: TYPES[raw.type - 1]!,
    group: text(raw.groupSeparator),
    logOnly: raw.logOnly,
    defaultLevel: levelName(raw.defaultLevel),
    defaultTtlMs: Number(raw.defaultTtlMs) || undefined,
    ranges: raw.ranges,
    place: Object.fromEntries(raw.place.map(({ region, replicas }) => [region, replicas])),
    valueLimit: raw.valueLenMax,
    ...(raw.keepChangesMs > 0n && { keepChangesMs: Number(raw.keepChangesMs) }),
  };
}
