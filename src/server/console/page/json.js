// Reformats JSON by changing only the white space between its tokens. Numbers, escapes, duplicate
// names and the order of names stay as they are.

const TOKEN = /"[^"\\]*(?:\\.[^"\\]*)*"|[{}[\],:]|[^ \t\r\n{}[\],:"]+/g;

// Deeper levels get no further indentation, so that the output stays proportional to the input.
const DEPTH_MAX = 20;

// Returns the tokens of a JSON object or array, or null for any other text.
export function tokenize(text) {
  try {
    if (text === null || !/^\s*[{[]/.test(text)) return null;
    JSON.parse(text);
    return text.match(TOKEN);
  } catch {
    return null;
  }
}

const opens = token => token === "{" || token === "[";
const closes = token => token === "}" || token === "]";

// Returns each token with the white space that precedes it in indented form.
export function indent(tokens) {
  let depth = 0;
  return tokens.map((token, at) => {
    const before = tokens[at - 1];
    depth += opens(before) - closes(token);
    const startsLine = before === "," || opens(before) !== closes(token);
    const space = startsLine ? "\n" + "  ".repeat(Math.min(depth, DEPTH_MAX)) : "";
    return [before === ":" ? " " : space, token];
  });
}

export const format = tokens => indent(tokens).flat().join("");

// Returns a function that writes tokens in the layout of `text`, or null if no simple layout
// reproduces that text exactly.
export function layoutOf(text) {
  const tokens = tokenize(text);
  if (!tokens) return null;
  const end = text.slice(text.trimEnd().length);
  const oneLine = spaced => tokens =>
    tokens.map(token => (spaced.includes(token) ? token + " " : token)).join("") + end;
  const layouts = [oneLine([]), oneLine([":", ","]), tokens => format(tokens) + end];
  return layouts.find(layout => layout(tokens) === text) ?? null;
}

/**
 * Returns the name and the text of each member of an object, each with `bytes` and `length`. The
 * elements of an array have empty names.
 * @param {string} bytes The compact text of a stored value.
 */
export function membersOf(bytes) {
  const members = [];
  let [depth, name, text] = [0, "", ""];
  for (const token of tokenize(bytes)?.slice(1) ?? []) {
    if (depth === 0 && token === ":") [name, text] = [JSON.parse(text), ""];
    else if (depth === 0 && (token === "," || closes(token))) {
      if (text) members.push([name, text].map(bytes => ({ bytes, length: bytes.length })));
      text = "";
    } else {
      depth += opens(token) - closes(token);
      text += token;
    }
  }
  return members;
}
