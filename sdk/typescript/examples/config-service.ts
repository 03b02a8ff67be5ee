// A config service that answers from memory. A watch keeps any number of its processes current.
//
// Usage: node config-service.js latitude://127.0.0.1:7400 8000

import { createServer, type IncomingMessage } from "node:http";
import { buffer } from "node:stream/consumers";

import { connect, LatitudeError, text } from "latitude";

const PREFIX = "config/";
const VALUE_BYTES_MAX = 64 << 10;

const [url = "", port] = process.argv.slice(2);
const db = await connect(url);
const settings = new Map<string, Uint8Array>();

/** `PUT /NAME` stores the body, and `GET /NAME` returns it. Only the watch changes the memory. */
async function handle(request: IncomingMessage): Promise<[status: number, body?: Uint8Array | string]> {
  const key = PREFIX + request.url?.slice(1).split("?")[0];
  if (request.method === "GET") return settings.has(key) ? [200, settings.get(key)] : [404];
  if (request.method !== "PUT") return [405];
  if (request.headers["transfer-encoding"]) return [411];
  if (Number(request.headers["content-length"]) > VALUE_BYTES_MAX) return [413];
  try {
    await db.put(key, await buffer(request));
    return [204];
  } catch (error) {
    // The message tells whether the write may have been applied.
    if (error instanceof LatitudeError) return [503, `${error.message}\n`];
    throw error;
  }
}

const server = createServer((request, response) => {
  handle(request).then(
    ([status, body]) => response.writeHead(status).end(body),
    () => response.writeHead(500).end(),
  );
});

for await (const { kind, key, value, end } of db.watch(PREFIX, { initial: true })) {
  if (kind === "caughtUp") {
    server.listen(Number(port), "127.0.0.1");
  } else if (kind === "reset") {
    for (const name of settings.keys()) {
      const bytes = Buffer.from(name);
      if (bytes.compare(key) >= 0 && (!end || bytes.compare(end) < 0)) settings.delete(name);
    }
  } else if (value) {
    settings.set(text(key), value);
  } else {
    settings.delete(text(key));
  }
}
