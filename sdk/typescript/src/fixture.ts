/** Runs the program with `--fixture`. It then prints lines of JSON, and removes itself at the end of its input. */

import { type ChildProcessWithoutNullStreams, spawn } from "node:child_process";
import type { Socket } from "node:net";
import { createInterface } from "node:readline";

import { fixtureAddresses } from "./url.js";
import { real, within } from "./wait.js";

// Above the program's own limits, whose errors are more precise.
const REPLY_MS = 120_000;
const ERROR_LENGTH_MAX = 1 << 16;
const FAKE_TICK_MS = 2;

export class Fixture {
  readonly #child: ChildProcessWithoutNullStreams;
  readonly #lines: AsyncIterator<string, undefined>;
  readonly #closed: Promise<unknown>;
  readonly #ticker = real.setInterval(runFakeTicks, FAKE_TICK_MS).unref();
  #errors = "";
  #addresses: string[] = [];

  constructor(program: string, words: string[]) {
    // A setting such as `LATITUDE_JOIN` could make a node a member of a real cluster.
    const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("LATITUDE_")));
    // In its own session, it can remove its files after the test's whole process group was killed.
    const child = (this.#child = spawn(program, words, { env, detached: true }));
    this.#closed = new Promise((resolve) => child.on("close", resolve));
    this.#lines = createInterface(child.stdout)[Symbol.asyncIterator]();
    child.on("error", (error) => (this.#errors = `cannot run the node: ${error.message}: set LATITUDE_BIN`));
    child.stderr.on("data", (data) => (this.#errors = `${this.#errors}${data}`.slice(-ERROR_LENGTH_MAX)));
    // A failed write shows as a missing reply.
    child.stdin.on("error", () => {});
    // Only the timer of a wait keeps this process running.
    for (const handle of [child, child.stdin, child.stdout, child.stderr]) (handle as Socket).unref();
  }

  /** Returns the first line. */
  ready<T>(): Promise<T> {
    return this.#receive("the fixture did not start");
  }

  /** Until the fixture stops, clients of these addresses ignore exported credentials. */
  register(addresses: string[]): void {
    this.#addresses = addresses;
    for (const address of addresses) fixtureAddresses.add(address);
  }

  async execute(command: string): Promise<void> {
    this.#child.stdin.write(`${command}\n`);
    const { error } = await this.#receive<{ error?: string }>(`the fixture did not reply to \`${command}\``);
    if (error !== undefined) throw new Error(`\`${command}\` failed: ${error}`);
  }

  readonly stop = async (): Promise<void> => {
    for (const address of this.#addresses.splice(0)) fixtureAddresses.delete(address);
    this.#child.stdin.destroy();
    if (this.#child.pid) this.#child.kill();
    await within(this.#closed, REPLY_MS);
    real.clearInterval(this.#ticker);
  };

  async #receive<T>(failure: string): Promise<T> {
    const line = (await within(this.#lines.next(), REPLY_MS))?.value ?? "";
    try {
      return JSON.parse(line) as T;
    } catch {
      await this.stop();
    }
    throw new Error(`${failure}:\n${line}${this.#errors}`);
  }
}

let fakeClock: { runMicrotasks?(): void } | undefined;

/** Jest and Sinon also fake `process.nextTick`, without which gRPC delivers nothing. This advances no fake time. */
function runFakeTicks(): void {
  // The clock of the last run may still hold ticks after the test has removed it.
  fakeClock?.runMicrotasks?.();
  fakeClock = (process.nextTick as { clock?: typeof fakeClock }).clock;
}
