/** A real node for the tests of an application. */

import { type ChildProcess, spawn } from "node:child_process";
import { once } from "node:events";
import { closeSync, mkdtempSync, openSync, readFileSync, rmSync } from "node:fs";
import { tmpdir } from "node:os";
import { join } from "node:path";

import { connect } from "./client.js";
import { now, sleep } from "./wait.js";

const START_MS = 60_000;
const POLL_MS = 20;

/** A cluster of one node on a free loopback port. */
export interface Node extends AsyncDisposable {
  address: string;
  /** The argument for `connect`. */
  url: string;
  /** Kills the node and removes its files. So do the end of an `await using` block, and the exit of this process. */
  stop(this: void): Promise<void>;
}

/** Starts the program in `LATITUDE_BIN`, or else `latitude`, and waits until it serves requests. */
export async function node(): Promise<Node> {
  const directory = mkdtempSync(join(tmpdir(), "latitude-"));
  const child = start(directory);
  const closed = new Promise((resolve) => child.on("close", resolve));
  const remove = () => {
    child.kill("SIGKILL");
    rmSync(directory, { recursive: true, force: true, maxRetries: 5 });
  };
  const stop = async () => {
    child.ref();
    child.kill("SIGKILL");
    await closed;
    process.off("exit", remove);
    remove();
  };
  process.on("exit", remove);
  try {
    const address = await loggedAddress(child, join(directory, "log"));
    const url = `latitude://${address}`;
    const db = await connect(url, { timeoutMs: START_MS });
    await db.get("ready").finally(() => db.close());
    child.unref();
    return { address, url, stop, [Symbol.asyncDispose]: stop };
  } catch (error) {
    await stop();
    throw error;
  }
}

function start(directory: string): ChildProcess {
  // A setting such as `LATITUDE_JOIN` could make the node a member of a real cluster.
  const env = Object.fromEntries(Object.entries(process.env).filter(([name]) => !name.startsWith("LATITUDE_")));
  const words = ["start", "--listen=127.0.0.1:0", "--log-format=json", "--store", join(directory, "store")];
  const log = openSync(join(directory, "log"), "w");
  try {
    return spawn(process.env.LATITUDE_BIN || "latitude", words, { env, stdio: ["ignore", "ignore", log] });
  } finally {
    closeSync(log);
  }
}

async function loggedAddress(child: ChildProcess, log: string): Promise<string> {
  await once(child, "spawn").catch((error: Error) => {
    throw new Error(`cannot run the node: ${error.message}: set LATITUDE_BIN`);
  });
  for (const deadline = now() + START_MS; (child.exitCode ?? child.signalCode) === null && now() < deadline; ) {
    // The last line may be incomplete.
    const lines = readFileSync(log, "utf8").split("\n").slice(0, -1);
    const listening = lines.find((line) => line.includes('"message":"listening"'));
    if (listening) return (JSON.parse(listening) as { address: string }).address;
    await sleep(POLL_MS);
  }
  throw new Error(`the node did not start:\n${readFileSync(log, "utf8")}`);
}
