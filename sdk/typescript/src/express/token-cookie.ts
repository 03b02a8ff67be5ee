/** Signs a session token for a cookie. A token has only a checksum, and a forged one could move a node's clock. */

import { type CipherKey, createHmac, hkdfSync, timingSafeEqual } from "node:crypto";

// The site signs other cookies with the same secret, so this one gets a key of its own.
const PURPOSE = "latitude session token";

export function sign(token: string, secret: CipherKey): string {
  const text = Buffer.from(token, "base64").toString("base64url");
  return `${text}.${signature(text, secret)}`;
}

/** The token in a `Cookie` header. Empty unless one of the secrets has signed it. */
export function verifiedToken(header: string | undefined, name: string, secrets: CipherKey[]): string {
  const pair = header?.split(";").find((each) => each.trimStart().startsWith(`${name}=`));
  const [text, claimed] = pair?.trim().slice(name.length + 1).split(".", 2) ?? [];
  if (!text || !claimed) return "";
  const isSigned = secrets.some((secret) => {
    const [given, expected] = [Buffer.from(claimed), Buffer.from(signature(text, secret))];
    return given.length === expected.length && timingSafeEqual(given, expected);
  });
  return isSigned ? Buffer.from(text, "base64url").toString("base64") : "";
}

function signature(text: string, secret: CipherKey): string {
  const key = Buffer.from(hkdfSync("sha256", secret, "", PURPOSE, 32));
  return createHmac("sha256", key).update(text).digest("base64url");
}
