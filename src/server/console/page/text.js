// Shows byte strings as elements: names, text, JSON and hex dumps.

import { decode, encode, hex, nameParts, valueParts } from "./bytes.js";
import { make } from "./dom.js";
import { indent, tokenize } from "./json.js";

// A text with more parts or tokens is shown without colours.
const COLOURED_MAX = 20000;

// A hex dump is split into blocks, which the browser lays out only when they are visible.
const BLOCK_BYTES = 4096;

function marked(parts) {
  if (parts.length > COLOURED_MAX) return parts.join("");
  return parts.map((part, at) => (at % 2 ? make("span.escape", part) : part));
}

// Shows a key, a field or a member. A name above `limit` bytes is shown by its start and its end.
export function showName(bytes, limit = 160) {
  if (!bytes) return make("span.name", make("span.absent", "(empty)"));
  if (bytes.length <= limit) return make("span.name", marked(nameParts(bytes)));
  const [start, end] = [
    startOf(bytes, limit - 24),
    bytes.slice(startOf(bytes, bytes.length - 12).length),
  ];
  const gap = make("span.absent", ` … ${bytes.length - start.length - end.length} bytes … `);
  return make("span.name", marked(nameParts(start)), gap, marked(nameParts(end)));
}

// Returns about `length` bytes, without splitting a UTF-8 sequence.
function startOf(bytes, length) {
  return bytes.slice(0, length) + /^[\x80-\xbf]{0,3}/.exec(bytes.slice(length, length + 3))[0];
}

// Shows the start of a value whose whole length is `length`.
export function showPreview({ bytes, length }) {
  if (!length) return showName("");
  const start = startOf(bytes, 200);
  const rest =
    start.length < length && make("span.absent", ` … ${length - start.length} more bytes`);
  return make("span.preview", marked(valueParts(start)), rest);
}

// Returns the formats that suit a value, the best one first.
export function formatsOf(bytes) {
  const text = decode(bytes);
  if (tokenize(text)) return ["JSON", "Text", "Hex"];
  return text === null || /[\0-\x08\x0e-\x1a]/.test(text) ? ["Hex", "Text"] : ["Text", "Hex"];
}

// Shows a value in one of its formats. `offset` is the position of its first byte.
export function showValue(bytes, format = formatsOf(bytes)[0], offset = 0) {
  if (!bytes) return make("pre.value", showName(""));
  if (format === "Hex") return make("pre.value.hex", { tabindex: 0 }, hexBlocks(bytes, offset));
  return make("pre.value", format === "JSON" ? json(bytes) : marked(valueParts(bytes)));
}

function json(bytes) {
  const tokens = indent(tokenize(decode(bytes)));
  if (tokens.length > COLOURED_MAX) return marked(valueParts(encode(tokens.flat().join(""))));
  return tokens.map(([space, token], at) => {
    if ("{}[],:".includes(token)) return space + token;
    const kind = tokens[at + 1]?.[1] === ":" ? "field" : token[0] === '"' ? "string" : "literal";
    const text = /^[ -~]*$/.test(token) ? token : marked(valueParts(encode(token)));
    return [space, make(`span.json-${kind}`, text)];
  });
}

function hexBlocks(bytes, offset) {
  const blocks = [];
  for (let block = 0; block < bytes.length; block += BLOCK_BYTES) {
    let text = "";
    for (let at = block; at < Math.min(block + BLOCK_BYTES, bytes.length); at += 16) {
      const line = bytes.slice(at, at + 16);
      const digits = Array.from(line, byte => hex(byte.charCodeAt(0))).join(" ");
      text += `${hex(offset + at, 8)}  ${digits.padEnd(47)}  ${line.replace(/[^ -~]/g, "·")}\n`;
    }
    blocks.push(make("span", text));
  }
  return blocks;
}
