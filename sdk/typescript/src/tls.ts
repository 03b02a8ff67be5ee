/** The certificates of a client. */

import { X509Certificate } from "node:crypto";
import { readFileSync } from "node:fs";
import { extname, resolve } from "node:path";
import { checkServerIdentity, createSecureContext, type DetailedPeerCertificate, type PeerCertificate, type SecureContext } from "node:tls";

import { type ChannelCredentials, credentials } from "@grpc/grpc-js";

import { invalid } from "./errors.js";
import { Revocations } from "./revocation.js";
import { now } from "./wait.js";

/** A connection that is in use reads the revocation list this often. */
const RECHECK_MS = 1000;

/** The TLS of one connection. */
export interface Security {
  readonly credentials: ChannelCredentials;
  /** Throws if the node's certificate has been revoked since the handshake. */
  readonly recheck: () => void;
}

const withExtension = (file: string, extension: string) => file.slice(0, file.length - extname(file).length) + extension;

export class Tls {
  readonly #files: string[];
  readonly #revocations: Revocations;
  #context: SecureContext;

  constructor(ca: string, cert: string | undefined, key: string | undefined) {
    const files = cert ? [ca, cert, key || withExtension(cert, ".key")] : [ca];
    this.#files = files.map((file) => resolve(file));
    try {
      this.#context = this.#load();
    } catch (error) {
      throw invalid(`cannot load ${files.join(", ")}: ${(error as Error).message}`);
    }
    this.#revocations = new Revocations(resolve(withExtension(ca, ".crl")));
    try {
      this.#revocations.load();
    } catch (error) {
      throw invalid(`cannot load ${this.#revocations.file}: ${(error as Error).message}`);
    }
  }

  /** Reads the files again, so that a new connection uses a renewed certificate. The node's must cover `host`. */
  secure(host: string): Security {
    try {
      this.#context = this.#load();
    } catch {
      // The files may be half replaced, so the previous ones stay in use.
    }
    // gRPC may reconnect by itself, or try several addresses of a name, so there can be several handshakes.
    const accepted = new Map<string, Buffer>();
    const accept = (_: string, certificate: PeerCertificate) => {
      const offered = chain(certificate);
      const error = misnamed(host, certificate) ?? this.#revoked(offered.map(({ raw }) => raw));
      if (!error) for (const { fingerprint256, raw } of offered) accepted.set(fingerprint256, raw);
      return error;
    };
    let checkedAt = now();
    return {
      credentials: credentials.createFromSecureContext(this.#context, { checkServerIdentity: accept }),
      recheck: () => {
        if (now() - checkedAt < RECHECK_MS) return;
        const error = this.#revoked([...accepted.values()]);
        if (error) throw error;
        checkedAt = now();
      },
    };
  }

  #revoked(certificates: Buffer[]): Error | undefined {
    try {
      this.#revocations.load();
    } catch {
      // The file may be half written.
    }
    const isRevoked = certificates.some((certificate) => this.#revocations.has(certificate));
    return isRevoked ? new Error("its certificate is revoked: issue a new one") : undefined;
  }

  #load(): SecureContext {
    const [ca, cert, key] = this.#files.map((file) => readFileSync(file));
    // Node accepts a CA file without a certificate, and then fails every connection.
    new X509Certificate(ca ?? "");
    return createSecureContext({ ca, cert, key });
  }
}

function misnamed(host: string, certificate: PeerCertificate): Error | undefined {
  if (!checkServerIdentity(host, certificate)) return undefined;
  const hosts = certificate.subjectaltname?.replace(/DNS:|IP Address:/g, "");
  return new Error(`its certificate is not for ${host}${hosts ? `, only for ${hosts}` : ""}`);
}

/** A certificate and its issuers. A root is its own issuer. */
function chain(certificate: PeerCertificate): PeerCertificate[] {
  const found = new Set([certificate]);
  for (const each of found) found.add((each as Partial<DetailedPeerCertificate>).issuerCertificate ?? each);
  return [...found];
}
