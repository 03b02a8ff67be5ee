// Keys and values as text, and keys as bytes. The text has the escapes of `latitude scan`: \\, \t, \n, \r and \xNN.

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

/** @param {string} text */
const escaped = (text) => hex(text).replace(/../g, "\\x$&");

/** A character that is blank or changes the direction of text. The group is an emoji, which may contain such ones. */
const HIDDEN = /(\p{RGI_Emoji})|[[\p{Cc}\p{Cf}\p{Z}\p{Default_Ignorable_Code_Point}]--[ \t\n]]/gv;

/**
 * Escapes the characters that would make two texts look alike, or reverse one.
 * @param {string} text
 */
export const visible = (text) =>
  /^[ -~]*$/.test(text) ? text : text.replace(HIDDEN, (character, emoji) => emoji ?? escaped(character));

/**
 * A key with nothing hidden, not even a space at its start or end. `bytesOf` gives the same bytes for both texts.
 * @param {string} key
 */
export function spelled(key) {
  const line = key.replace(/\\([\\tnr]|x[0-9a-fA-F]{2})?/g, (escape, rest) => (rest ? escape : "\\\\"));
  return visible(line.replaceAll("\t", "\\t").replaceAll("\n", "\\n")).replace(/^ | $/g, escaped);
}

/**
 * Shortens the long keys of a list to about `room` characters. Each keeps its start, its end, and the places where it
 * begins to differ from the most similar keys. No two keys get the same text.
 * @param {string[]} keys
 * @param {number} room
 * @returns {(key: string) => string}
 */
export function abridger(keys, room) {
  const sorted = [...new Set(keys.map(spelled))].sort();
  // A cut must not divide an escape or a character.
  const letters = sorted.map((key) => key.match(/\\x..|\\.|./gsu) ?? []);
  const part = Math.floor(room / 4);
  const texts = letters.map((own, index) => {
    if (own.length <= room) return own.join("");
    const neighbours = [letters[index - 1], letters[index + 1]].filter((other) => other !== undefined);
    const forks = neighbours.map((other) => own.findIndex((letter, at) => letter !== other[at]));
    /** @type {(at: number) => boolean} */
    const stays = (at) => at < part || at >= own.length - part || forks.some((fork) => Math.abs(at - fork) < part / 2);
    return own.map((letter, at) => (stays(at) ? letter : stays(at - 1) ? "…" : "")).join("");
  });
  const unique = texts.map((text) => (texts.indexOf(text) === texts.lastIndexOf(text) ? text : undefined));
  return (key) => {
    const whole = spelled(key);
    return unique[sorted.indexOf(whole)] ?? whole;
  };
}

/** @type {Record<string, [string, string]>} */
const BRACKETS = { set: ["{", "}"], map: ["{", "}"], siblings: ["[", "]"] };

/**
 * A value with visible bounds. The odd parts are the user's texts, and the even ones are the punctuation around them.
 * @param {{value: string, cut: boolean}} shown The node sends each member of a collection as one escaped line.
 * @param {string} type The type of its keyspace.
 * @param {"line" | "block"} layout
 * @returns {string[]} Nothing for an empty register.
 */
export function valueParts({ value, cut }, type, layout) {
  const brackets = BRACKETS[type];
  if (!brackets) {
    // A block shows its tabs and line breaks by itself, except at the end.
    const blanks = layout === "line" ? /[\t\n]/g : /\t$|\n(?!.)/gms;
    const text = visible(value)
      .replace(/[⇥↵]|^ | (?=\n|$)/g, escaped)
      .replace(blanks, (blank) => (blank === "\t" ? "⇥" : "↵"));
    return value ? ["", text, cut ? "…" : ""] : [];
  }
  const [edge, comma] = layout === "line" ? ["", ", "] : ["\n", ",\n"];
  const indent = layout === "line" ? "" : "  ";
  const parts = value
    .split("\n")
    .flatMap((member, index) =>
      member
        .split("\t")
        .flatMap((text, field) => [
          field > 0 ? '": "' : index > 0 ? `"${comma}${indent}"` : `${brackets[0]}${edge}${indent}"`,
          visible(text).replaceAll('"', '\\"'),
        ]),
    );
  return [...parts, cut ? "…" : `"${edge}${brackets[1]}`];
}

/**
 * A key as an argument of `latitude`. It is hexadecimal if a shell or the command could misread it.
 * @param {string} text
 */
export const argument = (text) => (/^\w[\w./:@-]*$/.test(text) ? text : `--hex ${hex(text)}`);
