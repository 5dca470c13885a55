// The words of a command line, with the quoting of redis-cli. A word is a byte string.

import { encode, escapeName, hex } from "./bytes.js";

const WORD = /([^ \t"']*)(?:"((?:\\.|[^"\\])*)"|'((?:\\'|\\(?!')|[^'\\])*)')?(?:[ \t]+|$)/y;

/** @type {Record<string, string>} */
const ESCAPES = { n: "\n", r: "\r", t: "\t", b: "\b", a: "\x07" };

/** @param {string} quoted */
const unquote = quoted =>
  quoted.replace(/\\(?:x([0-9a-fA-F]{2})|(.))/g, (_, code, letter) =>
    code ? String.fromCharCode(parseInt(code, 16)) : (ESCAPES[letter] ?? letter),
  );

/**
 * Returns the words of a line, or null if its quotes are unbalanced.
 * @param {string} line
 */
export function splitWords(line) {
  const bytes = encode(line.trimStart());
  const words = [];
  for (WORD.lastIndex = 0; WORD.lastIndex < bytes.length; ) {
    const match = WORD.exec(bytes);
    if (!match) return null;
    const [, bare, double = "", single = ""] = match;
    words.push(bare + unquote(double) + single.replaceAll("\\'", "'"));
  }
  return words;
}

/**
 * Returns the text that `splitWords` reads as this word.
 * @param {string} word
 * @returns {string}
 */
export function quote(word) {
  const text = escapeName(word);
  if (/^[^ "'\\]+$/.test(text)) return text;
  const escaped = word.replace(/["\\]/g, "\\$&");
  return `"${escaped.replace(/[^ -~]/g, byte => `\\x${hex(byte.charCodeAt(0))}`)}"`;
}
