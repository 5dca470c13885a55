// Keys and values are *byte strings*: strings with one character from U+0000 to U+00FF per byte.
// They compare like the server's keys, and `btoa` and `atob` convert them for the API.
//
// The *escaped* form of a byte string is unambiguous, and can be typed back. It writes a backslash
// as \\, a byte that is not UTF-8 as \xff, and an invisible character as \n, \x00 or \u{202e}.

const decoder = new TextDecoder("utf-8", { fatal: true, ignoreBOM: true });

// One well-formed UTF-8 sequence (RFC 3629), or else one byte.
const TAIL = "[\\x80-\\xbf]";
const SEQUENCES = [
  "[\\x00-\\x7f]",
  `[\\xc2-\\xdf]${TAIL}`,
  `(?:\\xe0[\\xa0-\\xbf]|\\xed[\\x80-\\x9f]|[\\xe1-\\xec\\xee\\xef]${TAIL})${TAIL}`,
  `(?:\\xf0[\\x90-\\xbf]|\\xf4[\\x80-\\x8f]|[\\xf1-\\xf3]${TAIL})${TAIL}{2}`,
];
const RUNS = new RegExp(`((?:${SEQUENCES.join("|")}){1,4096})|[^]`, "g");

// Characters that are invisible, look like a space, or reorder the text around them.
const HIDDEN = "\\p{C}\\p{Default_Ignorable_Code_Point}\\u2800\\ufffd]|(?! )[\\p{Z}";
const IN_NAMES = new RegExp(`([\\\\${HIDDEN}]|^ | $)`, "u");
const IN_DENORMALIZED_NAMES = /([^!-[\]-~])/u;
const IN_EDITORS = new RegExp(`(?!\\n)([\\\\${HIDDEN}])`, "u");
const IN_VALUES = /(?![\n\t])([\p{Cc}\p{Bidi_Control}\ufeff\u2028\u2029])/u;

const SHORT = { "\\": "\\", "\n": "n", "\r": "r", "\t": "t" };

export const hex = (code, digits = 2) => code.toString(16).padStart(digits, "0");

// Returns the text that a byte string encodes, or null if it is not UTF-8.
export function decode(bytes) {
  try {
    return decoder.decode(Uint8Array.from(bytes, byte => byte.charCodeAt(0)));
  } catch {
    return null;
  }
}

// Returns the UTF-8 bytes of a text.
export function encode(text) {
  return Array.from(new TextEncoder().encode(text), byte => String.fromCharCode(byte)).join("");
}

// Returns the text of a byte string if a text area can hold it unchanged, and otherwise null.
export function plainText(bytes) {
  const text = decode(bytes);
  return text === null || IN_VALUES.test(text) ? null : text;
}

function escapeCharacter(character) {
  const code = character.codePointAt(0);
  return "\\" + (SHORT[character] ?? (code < 0x80 ? `x${hex(code)}` : `u{${hex(code)}}`));
}

// Splits a byte string into parts, which are alternately literal text and escapes.
function split(bytes, escaped) {
  const parts = [""];
  const add = (text, isEscape) => {
    if (!text) return;
    if (isEscape !== (parts.length % 2 === 0)) parts.push("");
    parts[parts.length - 1] += text;
  };
  for (const [run, valid] of bytes.matchAll(RUNS)) {
    if (!valid) add(`\\x${hex(run.charCodeAt(0))}`, true);
    const pieces = valid ? decode(run).split(escaped) : [];
    pieces.forEach((piece, at) => add(at % 2 ? escapeCharacter(piece) : piece, at % 2 === 1));
  }
  return parts;
}

// Returns the parts of a name's escaped form. A name that is not in Unicode's composed form would
// look like one that is, so only its ASCII characters stay literal.
export function nameParts(bytes) {
  const text = decode(bytes) ?? "";
  return split(bytes, text === text.normalize() ? IN_NAMES : IN_DENORMALIZED_NAMES);
}

// Returns the parts of a value for reading. Backslashes and line breaks stay literal.
export const valueParts = bytes => split(bytes, IN_VALUES);

export const escapeName = bytes => nameParts(bytes).join("");
export const escapeValue = bytes => split(bytes, IN_EDITORS).join("");

// Returns the bytes of an escaped text. In a glob pattern, an escape stands for a literal byte, and
// a backslash before any other character keeps its meaning in the pattern.
export function unescape(text, { isPattern = false } = {}) {
  const escape = /\\(?:x([0-9a-fA-F]{2})|u\{([0-9a-fA-F]{1,6})\}|([\\nrt]))|\\/g;
  return encode(text).replace(escape, (whole, byte, code, letter) => {
    let bytes;
    if (byte) bytes = String.fromCharCode(parseInt(byte, 16));
    else if (code) bytes = encode(String.fromCodePoint(parseInt(code, 16)));
    else if (letter) bytes = Object.keys(SHORT).find(character => SHORT[character] === letter);
    else if (isPattern) return whole;
    else throw new Error("Unknown escape. Use \\\\, \\n, \\r, \\t, \\xff or \\u{202e}.");
    return isPattern ? literalPattern(bytes) : bytes;
  });
}

// Returns the glob pattern that matches only these bytes.
export const literalPattern = bytes => bytes.replace(/[*?[\\]/g, "\\$&");
