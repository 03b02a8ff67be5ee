/** The hooks of tracing. OpenTelemetry is optional, so only `otel.ts` imports it. */

import type { Level, Receipt } from "./generated/latitude/v1/types_pb.js";
import type { Link } from "./link.js";

export interface RequestSpan {
  readonly traceparent: string | undefined;
  readonly isRecording: boolean;
  onAttempt(link: Link, level?: Level): void;
  onReceipt(receipt: Receipt | undefined): void;
}

/** Encloses one run of a function in a span. */
export type InRun = <T>(run: () => Promise<T>) => Promise<T>;

export interface Tracer {
  request<T>(operation: string, keyspace: string, level: Level | undefined, send: (span: RequestSpan) => Promise<T>): Promise<T>;
  function<T>(operation: string, runAll: (inRun: InRun) => Promise<T>): Promise<T>;
}

export function traceFunction<T>(tracer: Tracer | undefined, operation: string, runAll: (inRun: InRun) => Promise<T>): Promise<T> {
  return tracer ? tracer.function(operation, runAll) : runAll((run) => run());
}
