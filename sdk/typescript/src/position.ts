/**
 * The position of a watch, in the text form of the other SDKs and the command line.
 *
 * version: u8 | token length: u32 | token | marks | CRC-32C of all bytes before it: u32
 */

import { LatitudeError } from "./errors.js";

const VERSION = 1;
const CHARACTERS_MAX = 32 << 20;

const TABLE = Uint32Array.from({ length: 256 }, (_, crc) => {
  for (let bit = 0; bit < 8; bit++) crc = (crc >>> 1) ^ (crc & 1 ? 0x82f63b78 : 0);
  return crc;
});

export interface Position {
  readonly token: Uint8Array;
  readonly marks: Uint8Array;
}

function checksum(data: Uint8Array): number {
  return ~data.reduce((crc, byte) => TABLE[(crc ^ byte) & 0xff]! ^ (crc >>> 8), ~0) >>> 0;
}

export function encodePosition({ token, marks }: Position): string {
  const data = Buffer.concat([Buffer.of(VERSION, 0, 0, 0, 0), token, marks, Buffer.alloc(4)]);
  data.writeUInt32LE(token.length, 1);
  data.writeUInt32LE(checksum(data.subarray(0, -4)), data.length - 4);
  return data.toString("base64url");
}

export function decodePosition(text: string): Position {
  const data = Buffer.from(text.length < CHARACTERS_MAX ? text : "", "base64url");
  const body = data.subarray(0, -4);
  if (body.length >= 5 && body[0] === VERSION && checksum(body) === data.readUInt32LE(body.length)) {
    const end = 5 + body.readUInt32LE(1);
    if (end <= body.length) return { token: body.subarray(5, end), marks: body.subarray(end) };
  }
  throw new LatitudeError("POSITION_INVALID", "the position is corrupt or truncated: pass it unchanged");
}
