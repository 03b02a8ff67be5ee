/**
 * Certificate revocation lists (RFC 5280). They are matched here, because OpenSSL rejects all certificates of a CA whose
 * list is missing or past its `nextUpdate`. A list is trusted like the CA file beside it.
 */

import { readFileSync, statSync } from "node:fs";

const [INTEGER, SEQUENCE, VERSION] = [0x02, 0x30, 0xa0];
const TIMES = [0x17, 0x18];
const BEGIN = "-----BEGIN X509 CRL-----";
const PEM = new RegExp(`${BEGIN}([^-]*)-----END X509 CRL-----`, "g");
const FILE_BYTES_MAX = 16 << 20;

interface Element {
  tag: number;
  content: Buffer;
}

/** The file with the lists: one in DER, or several in PEM. It need not exist. */
export class Revocations {
  #contents: Buffer | undefined;
  #revoked = new Set<string>();

  constructor(readonly file: string) {}

  /** Reads the file. If it is unusable, this throws, and the previous lists stay in force. */
  load(): void {
    const size = statSync(this.file, { throwIfNoEntry: false })?.size;
    if (size !== undefined && size > FILE_BYTES_MAX) throw new Error(`it is larger than ${FILE_BYTES_MAX >> 20} MiB`);
    const contents = size === undefined ? undefined : readFileSync(this.file);
    if (contents && this.#contents?.equals(contents)) return;
    this.#revoked = new Set(contents ? lists(contents).flatMap(revokedBy) : []);
    this.#contents = contents;
  }

  /** Takes a certificate in DER. */
  has(certificate: Buffer): boolean {
    if (this.#revoked.size === 0) return false;
    const [serial, , issuer] = signedFields(certificate, VERSION);
    return this.#revoked.has(id(issuer ?? damaged(), serial ?? damaged()));
  }
}

function damaged(): never {
  throw new Error("it is damaged, or is not a revocation list: copy it again");
}

function lists(file: Buffer): Buffer[] {
  const text = file.toString("latin1");
  const blocks = [...text.matchAll(PEM)].map(([, block]) => Buffer.from(block ?? "", "base64"));
  if (blocks.length !== text.split(BEGIN).length - 1) damaged();
  return blocks.length > 0 ? blocks : [file];
}

function revokedBy(list: Buffer): string[] {
  const [, issuer, thisUpdate, ...rest] = signedFields(list, INTEGER);
  if (!issuer || !thisUpdate || !TIMES.includes(thisUpdate.tag)) damaged();
  const entries = rest.filter(({ tag }) => tag === SEQUENCE).flatMap(({ content }) => elements(content));
  return entries.map(({ content }) => id(issuer, first(content)));
}

function id(issuer: Element, serial: Element): string {
  return `${issuer.content.toString("base64")} ${serial.content.toString("hex").replace(/^0+/, "")}`;
}

/** The fields of a certificate or a list, without the optional version. */
function signedFields(der: Buffer, versionTag: number): Element[] {
  const fields = elements(first(first(der).content).content);
  return fields[0]?.tag === versionTag ? fields.slice(1) : fields;
}

function first(der: Buffer): Element {
  return elements(der)[0] ?? damaged();
}

function elements(der: Buffer): Element[] {
  const found: Element[] = [];
  for (let at = 0; at < der.length; ) {
    const [tag, short] = [der[at] ?? damaged(), der[at + 1] ?? damaged()];
    const start = at + 2 + Math.max(short - 0x80, 0);
    const length = short < 0x80 ? short : der.subarray(at + 2, start).reduce((sum, byte) => sum * 256 + byte, 0);
    at = start + length;
    if (at > der.length) damaged();
    found.push({ tag, content: der.subarray(start, at) });
  }
  return found;
}
