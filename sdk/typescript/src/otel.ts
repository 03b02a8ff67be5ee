/**
 * Records calls in OpenTelemetry traces, by its conventions for database clients. This module needs the package
 * `@opentelemetry/api`. A span has no error message, because a message can quote a key.
 */

import * as otel from "@opentelemetry/api";

import { Client } from "./client.js";
import { invalid, LatitudeError } from "./errors.js";
import type { Level, Receipt } from "./generated/latitude/v1/types_pb.js";
import type { Link } from "./link.js";
import { levelName, stagesUs } from "./results.js";
import type { InRun, RequestSpan } from "./trace.js";

/** Records the later calls of all handles that share the client's connection, by default in the global provider. */
export function instrument(client: Client, provider: otel.TracerProvider = otel.trace.getTracerProvider()): void {
  if (!(client instanceof Client)) throw invalid("`instrument` needs a client: await `connect` first");
  const tracer = provider.getTracer("latitude");
  client.setTracer({
    request(name, keyspace, level, send) {
      // All SDKs use the names of the protocol, as the slow log does.
      const operation = name.replace(/[A-Z]/g, (letter) => `_${letter.toLowerCase()}`);
      const namespace = keyspace || (operation === "lock" || operation === "unlock" ? "locks" : "default");
      const attributes = { ...describe(operation), "db.namespace": namespace };
      const span = tracer.startSpan(`${operation} ${namespace}`, { kind: otel.SpanKind.CLIENT, attributes });
      return complete(span, () => send(new Request(span, level)));
    },
    function(operation, runAll) {
      return tracer.startActiveSpan(operation, { attributes: describe(operation) }, (span) => {
        let runs = 0;
        const inRun: InRun = (run) => {
          span.setAttribute("latitude.retries", runs++);
          const options = { attributes: { "latitude.run": runs } };
          return tracer.startActiveSpan(`${operation} run`, options, (child) => run().finally(() => child.end()));
        };
        return complete(span, () => runAll(inRun));
      });
    },
  });
}

class Request implements RequestSpan {
  readonly traceparent: string | undefined;
  readonly isRecording: boolean;
  readonly #span: otel.Span;
  #attempts = 0;
  #lastLevel: Level | undefined;

  constructor(span: otel.Span, level: Level | undefined) {
    [this.#span, this.isRecording] = [span, span.isRecording()];
    const context = span.spanContext();
    if (otel.isSpanContextValid(context)) {
      this.traceparent = `00-${context.traceId}-${context.spanId}-${context.traceFlags.toString(16).padStart(2, "0")}`;
    }
    span.setAttribute("latitude.retries", 0);
    if (level) span.setAttribute("latitude.level.asked", levelName(level));
  }

  onAttempt({ connection: { address }, node }: Link, level?: Level): void {
    if (!this.isRecording) return;
    this.#lastLevel = level;
    const colon = address.lastIndexOf(":");
    const [host, port] = [address.slice(0, colon).replace(/^\[|]$/g, ""), Number(address.slice(colon + 1))];
    this.#span.setAttributes({
      "server.address": host,
      "server.port": port,
      "network.peer.address": host,
      "network.peer.port": port,
      "latitude.node": node,
      "latitude.retries": this.#attempts++,
    });
  }

  onReceipt(receipt: Receipt | undefined): void {
    if (!this.isRecording || !receipt) return;
    const { levelAsked, levelGiven, node, region, stages } = receipt;
    this.#span.setAttributes({ "latitude.level.given": levelName(levelGiven), "latitude.node": node, "latitude.region": region });
    // After the fallback of a write, the receipt knows only the weaker level.
    if (!this.#lastLevel) this.#span.setAttribute("latitude.level.asked", levelName(levelAsked));
    for (const [name, us] of stages ? stagesUs(stages) : []) this.#span.setAttribute(`latitude.stage.${name}_us`, us);
  }
}

function describe(operation: string): otel.Attributes {
  return { "db.system.name": "latitude", "db.operation.name": operation };
}

async function complete<T>(span: otel.Span, work: () => Promise<T>): Promise<T> {
  try {
    return await work();
  } catch (error) {
    const reason = error instanceof LatitudeError ? error.reason : undefined;
    span.setStatus({ code: otel.SpanStatusCode.ERROR });
    span.setAttributes({ "error.type": reason ?? "_OTHER", "db.response.status_code": reason });
    throw error;
  } finally {
    span.end();
  }
}
