// Keys as text and as bytes. The text has the escapes of `latitude scan`: \\, \t, \n, \r and \xNN.

/** @type {Record<string, number>} */
const ESCAPES = { "\\": 0x5c, t: 0x09, n: 0x0a, r: 0x0d };

/**
 * A backslash that starts no escape stands for itself.
 * @param {string} text
 */
export function bytesOf(text) {
  // The odd parts are escapes, without their backslash.
  const parts = text.split(/\\([\\tnr]|x[0-9a-fA-F]{2})/);
  const bytes = parts.map((part, index) =>
    index % 2 === 0 ? [...new TextEncoder().encode(part)] : [ESCAPES[part] ?? parseInt(part.slice(1), 16)],
  );
  return Uint8Array.from(bytes.flat());
}

/** @param {Uint8Array} bytes */
export const base64 = (bytes) => btoa(Array.from(bytes, (byte) => String.fromCharCode(byte)).join(""));

/**
 * Hexadecimal digits, which sort like the bytes of the key.
 * @param {string} text
 */
export const hex = (text) => Array.from(bytesOf(text), (byte) => byte.toString(16).padStart(2, "0")).join("");

/**
 * Escapes the characters that have no width or change the direction of text, so that two keys do not look alike.
 * @param {string} text
 */
export const visible = (text) =>
  text.replace(/[\p{Cf}\p{Zl}\p{Zp}]/gu, (character) => hex(character).replace(/../g, "\\x$&"));

/**
 * A key as an argument of `latitude`. It is hexadecimal if a shell or the command could misread it.
 * @param {string} text
 */
export const argument = (text) => (/^\w[\w./:@-]*$/.test(text) ? text : `--hex ${hex(text)}`);
