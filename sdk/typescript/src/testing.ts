/** Real nodes for the tests of an application. They run the program in `LATITUDE_BIN`, or else `latitude`. */

import { connect } from "./client.js";
import { invalid } from "./errors.js";
import { Fixture } from "./fixture.js";

const START_MS = 60_000;

/** A cluster of one node on a free loopback port. */
export interface Node extends AsyncDisposable {
  address: string;
  /** The argument for `connect`. */
  url: string;
  /** Stops the node and removes its files. So do the end of an `await using` block, and the end of this process. */
  stop(this: void): Promise<void>;
}

export type Region = "eu" | "us" | "ap";

/** Three regions with one node each. The leaders are in `us`. */
export interface Cluster extends AsyncDisposable {
  /** The argument for `connect` in this region. */
  url(this: void, region: Region): string;
  /** Cuts a region off from the others, and waits until the nodes have noticed. Its clients still reach it. */
  cut(this: void, region: Region): Promise<void>;
  /** Ends all cuts, and waits until every region serves strict requests. */
  heal(this: void): Promise<void>;
  /** Stops the nodes and removes their files. So do the end of an `await using` block, and the end of this process. */
  stop(this: void): Promise<void>;
}

const program = () => process.env.LATITUDE_BIN || "latitude";

/** Starts one node, and waits until it serves requests. */
export async function node(): Promise<Node> {
  const fixture = new Fixture(program(), ["start", "--fixture", "--listen=127.0.0.1:0", "--log-level=off"]);
  const { address } = await fixture.ready<{ address: string }>();
  fixture.register([address]);
  const url = `latitude://${address}`;
  try {
    const db = await connect(url, { timeoutMs: START_MS });
    await db.get("ready").finally(() => db.close());
  } catch (error) {
    await fixture.stop();
    throw error;
  }
  return { address, url, stop: fixture.stop, [Symbol.asyncDispose]: fixture.stop };
}

/** Starts three regions, and waits until they serve requests. The `adversary` delays replication and drops replies. */
export async function cluster({ adversary = true }: { adversary?: boolean } = {}): Promise<Cluster> {
  const fixture = new Fixture(program(), ["playground", "--fixture", ...(adversary ? ["--adversary"] : [])]);
  const { urls, addresses } = await fixture.ready<Record<"urls" | "addresses", Record<Region, string>>>();
  fixture.register(Object.values(addresses));
  const checked = (region: Region) => {
    if (Object.hasOwn(urls, region)) return region;
    throw invalid(`unknown region ${JSON.stringify(region)}: the regions are ${Object.keys(urls).join(", ")}`);
  };
  return {
    url: (region) => urls[checked(region)],
    cut: async (region) => fixture.execute(`cut ${checked(region)}`),
    heal: () => fixture.execute("heal"),
    stop: fixture.stop,
    [Symbol.asyncDispose]: fixture.stop,
  };
}
