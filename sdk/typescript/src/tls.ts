/** The certificates of a client. */

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { extname, resolve } from "node:path";
import { checkServerIdentity, createSecureContext, type SecureContext } from "node:tls";

import { type ChannelCredentials, credentials } from "@grpc/grpc-js";

import { invalid } from "./errors.js";

export class Tls {
  readonly #files: string[];
  #context: SecureContext;

  constructor(ca: string, cert: string | undefined, key: string | undefined) {
    const files = cert ? [ca, cert, key || `${cert.slice(0, cert.length - extname(cert).length)}.key`] : [ca];
    this.#files = files.map((file) => resolve(file));
    try {
      this.#context = this.#load();
    } catch (error) {
      throw invalid(`cannot load ${files.join(", ")}: ${(error as Error).message}`);
    }
  }

  /** Reads the files again, so that a new connection uses a renewed certificate. The node's must cover `host`. */
  credentials(host: string): ChannelCredentials {
    try {
      this.#context = this.#load();
    } catch {
      // The files may be half replaced, so the previous ones stay in use.
    }
    return credentials.createFromSecureContext(this.#context, {
      checkServerIdentity: (_, certificate) => checkServerIdentity(host, certificate),
    });
  }

  #load(): SecureContext {
    const [ca, cert, key] = this.#files.map((file) => readFileSync(file));
    // Node accepts a CA file without a certificate, and then fails every connection.
    new X509Certificate(ca ?? "");
    return createSecureContext({ ca, cert, key });
  }
}
