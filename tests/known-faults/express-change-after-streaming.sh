#!/usr/bin/env bash
# If an Express handler changes its session after it has begun to stream, the cookies lack the token of that save.
# The user's next page in another region then shows the old session. The script installs the SDK's packages with npm.
# shellcheck source=tests/known-faults/lib.sh
source "$(dirname "$0")/lib.sh"

{
    tar -C "$repository/sdk/typescript" --exclude node_modules --exclude dist -c . | tar x &&
        npm install --prefer-offline --no-audit --no-fund --ignore-scripts --save-dev express-session &&
        npx tsc -p tsconfig.build.json --noCheck
} >&2 || exit 2

page=$(LATITUDE_BIN=$latitude node --input-type=module << 'END'
import { once } from "node:events";
import { createServer } from "node:http";

import { LatitudeStore } from "./dist/express.js";
import * as testing from "./dist/testing.js";

const cluster = await testing.cluster({ adversary: false });
const cookies = new Map();

/** Starts a site, and returns a function that loads one of its pages. */
async function site(region) {
  const sessions = new LatitudeStore({ url: cluster.url(region), timeoutMs: 20_000 }).middleware({ secret: "secret" });
  const server = createServer((req, res) =>
    sessions(req, res, (error) => {
      if (error) throw error;
      if (req.url === "/late") res.write("streaming: ");
      if (req.url !== "/") req.session.change = req.url;
      res.end(req.session.change);
    }),
  ).listen(0, "127.0.0.1");
  await once(server, "listening");
  return async (path) => {
    const cookie = [...cookies.values()].join("; ");
    const response = await fetch(`http://127.0.0.1:${server.address().port}${path}`, { headers: { cookie } });
    for (const header of response.headers.getSetCookie()) cookies.set(header.split("=")[0], header.split(";")[0]);
    return response.text();
  };
}

const [eu, ap] = [await site("eu"), await site("ap")];
let page = "/late";
// The first rounds can wait for the replicas of the new keyspace.
for (let round = 0; round < 10 && page === "/late"; round++) {
  await eu("/early");
  await ap("/");
  await eu("/late");
  page = await ap("/");
}
console.log(page);
await cluster.stop();
process.exit();
END
) || exit 2
verdict "the change of /late" "the change of $page"
