/** One gRPC connection. Its messages are bytes. */

import { isIP, isIPv4 } from "node:net";

import { fromBinary } from "@bufbuild/protobuf";
import { BinaryReader } from "@bufbuild/protobuf/wire";
import { AnySchema, anyUnpack } from "@bufbuild/protobuf/wkt";
import * as grpc from "@grpc/grpc-js";

import { Failure } from "./failure.js";
import { ErrorSchema } from "./generated/latitude/v1/types_pb.js";
import { REPLY_BYTES_MAX } from "./progress.js";
import { cause, isHandshakeFailure, SPEAKS_TLS, speaksTls } from "./tls-causes.js";
import type { Security } from "./tls.js";
import type { Url } from "./url.js";

const OPTIONS: grpc.ChannelOptions = {
  "grpc.max_receive_message_length": REPLY_BYTES_MAX,
  // Otherwise connections to one address share a socket, with its flow control and its backoff.
  "grpc.use_local_subchannel_pool": 1,
  "grpc.enable_http_proxy": 0,
  "grpc.enable_retries": 0,
  "grpc.enable_channelz": 0,
  "grpc.service_config_disable_resolution": 1,
  // With the default of 64 KiB, a large value from another region takes so long that its node seems silent.
  "grpc-node.flow_control_window": 4 << 20,
};

export class Connection {
  readonly #client: grpc.Client;
  readonly #metadata = new grpc.Metadata();
  readonly #calls = new Set<{ cancel(): void }>();
  readonly #host: string;
  readonly #security: Security | undefined;
  #isClosed = false;
  #unaryCalls = 0;

  // Every message passes one of these two. If one throws, gRPC drops the message and fails its call.
  readonly #toBuffer = (bytes: Uint8Array): Buffer => {
    this.#security?.recheck();
    return Buffer.from(bytes.buffer, bytes.byteOffset, bytes.length);
  };
  readonly #toBytes = (buffer: Buffer): Uint8Array => {
    this.#security?.recheck();
    return new Uint8Array(buffer.buffer, buffer.byteOffset, buffer.length);
  };

  constructor(
    { tls, authorization }: Url,
    readonly address: string,
  ) {
    const host = address.replace(/^\[|\]?:\d+$/g, "");
    [this.#host, this.#security] = [host, tls?.secure(host)];
    // gRPC sends the host as the TLS server name, which must not be an IP address. `Tls` still verifies the host.
    const name = tls && isIP(host) ? { "grpc.ssl_target_name_override": "latitude.invalid" } : {};
    const credentials = this.#security?.credentials ?? grpc.credentials.createInsecure();
    // Even for an IP address, the DNS resolver waits for a timer, which a test may have faked.
    const target = isIPv4(host) ? `ipv4:${address}` : `dns:///${address}`;
    this.#client = new grpc.Client(target, credentials, { ...OPTIONS, ...name });
    if (authorization) this.#metadata.set("authorization", authorization);
  }

  get hasUnaryCalls(): boolean {
    return this.#unaryCalls > 0;
  }

  unary(method: string, request: Uint8Array, timeoutMs: number): Promise<Uint8Array | Failure> {
    if (this.#isClosed) return Promise.resolve(this.failure(undefined));
    this.#unaryCalls++;
    return new Promise<Uint8Array | Failure>((resolve) => {
      const [path, options] = [`/latitude.v1.${method}`, { deadline: Date.now() + timeoutMs }];
      const done = (error: unknown, reply?: Uint8Array) => resolve(reply ?? this.#explain(error));
      this.#track(this.#client.makeUnaryRequest(path, this.#toBuffer, this.#toBytes, request, this.#metadata, options, done));
    }).finally(() => this.#unaryCalls--);
  }

  commands(): grpc.ClientDuplexStream<Uint8Array, Uint8Array> {
    const path = "/latitude.v1.Latitude/Stream";
    return this.#track(this.#client.makeBidiStreamRequest(path, this.#toBuffer, this.#toBytes, this.#metadata));
  }

  /** Yields the frames of a watch, and at last a failure. The signal cancels the call. */
  async *watch(request: Uint8Array, signal: AbortSignal): AsyncGenerator<Uint8Array, Failure> {
    const path = "/latitude.v1.Latitude/Watch";
    try {
      const call = this.#track(this.#client.makeServerStreamRequest(path, this.#toBuffer, this.#toBytes, request, this.#metadata));
      signal.addEventListener("abort", () => call.cancel());
      for await (const frame of call) yield frame as Uint8Array;
      return Failure.unanswered(`${this.address} has ended the stream`);
    } catch (error) {
      return this.failure(error);
    }
  }

  /** Ends the calls. */
  close(): void {
    this.#isClosed = true;
    this.#calls.forEach((call) => call.cancel());
    this.#client.close();
  }

  /** Converts the error of a call on this connection. */
  failure(error: unknown): Failure {
    if (this.#isClosed) return Failure.unanswered(`the connection to ${this.address} was closed`);
    const { metadata, details, message } = error as Partial<grpc.ServiceError>;
    const [status] = metadata?.get("grpc-status-details-bin") ?? [];
    const found = status instanceof Buffer ? findError(status) : undefined;
    return found ?? Failure.unanswered(`${this.address}: ${cause(details ?? message ?? "")}`);
  }

  /** Like `failure`, but it also detects a node that requires TLS, which gRPC's text does not show. */
  async #explain(error: unknown): Promise<Failure> {
    const failure = this.failure(error);
    if (this.#security || this.#isClosed || !isHandshakeFailure((error as Partial<grpc.ServiceError>).details ?? "")) return failure;
    const isTls = await speaksTls(this.#host, Number(this.address.split(":").at(-1)));
    return isTls ? Failure.unanswered(`${this.address}: ${SPEAKS_TLS}`) : failure;
  }

  #track<C extends grpc.ClientUnaryCall>(call: C): C {
    this.#calls.add(call);
    call.on("status", () => this.#calls.delete(call));
    // A cancelled stream emits an error, also when it has no reader any more.
    call.on("error", () => {});
    return call;
  }
}

/** Finds the node's error in a `google.rpc.Status`, whose field 3 has the details. */
function findError(status: Uint8Array): Failure | undefined {
  try {
    for (const reader = new BinaryReader(status); reader.pos < reader.len; ) {
      const [field, type] = reader.tag();
      if (field !== 3) {
        reader.skip(type);
        continue;
      }
      const error = anyUnpack(fromBinary(AnySchema, reader.bytes()), ErrorSchema);
      if (error) return Failure.of(error);
    }
  } catch {
    // Malformed details count as none.
  }
  return undefined;
}
