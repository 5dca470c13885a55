// The input fields for names and values. A field has an `element`, and `read()` returns its bytes.
// A field that is not changed returns exactly the bytes that it started with.

import { decode, encode, escapeName, escapeValue, plainText, unescape } from "./bytes.js";
import { make, put } from "./dom.js";
import { format, layoutOf, tokenize } from "./json.js";

export const TYPING = { autocomplete: "off", autocapitalize: "off", spellcheck: "false" };

// A search starts after this pause in typing.
export const TYPING_MS = 250;

// Returns the input that filters a list.
export function filterInput(title, onchange) {
  let timer;
  const oninput = () => {
    clearTimeout(timer);
    timer = setTimeout(onchange, TYPING_MS);
  };
  const labels = { "aria-label": title, placeholder: title };
  return make("input.filter", { ...TYPING, ...labels, type: "search", oninput });
}

// Returns a one-line field, which uses escapes.
export function lineField(title, bytes = "") {
  const input = make("input.code", TYPING);
  input.value = escapeName(bytes);
  return { element: make("label", title, input), read: () => unescape(input.value) };
}

// Returns a field for a value, which is edited as indented JSON, as text, or with escapes.
export function valueField(title, bytes = "") {
  const layout = layoutOf(plainText(bytes));
  const modes = {
    JSON: {
      hint: "Shown indented, and saved in its original layout.",
      write: bytes => layout && tokenize(plainText(bytes)) && format(tokenize(plainText(bytes))),
      read(text) {
        if (!tokenize(text))
          throw new Error("This is not a JSON object or array. Choose Text to save it as it is.");
        return encode(layout(tokenize(text)));
      },
    },
    Text: { hint: "Saved as UTF-8, exactly as shown.", write: plainText, read: encode },
    Escaped: {
      hint: "Write a byte as \\xff, and a backslash as \\\\.",
      write: escapeValue,
      read: unescape,
    },
  };
  const names = Object.keys(modes).filter(name => modes[name].write(bytes) !== null);
  const area = make("textarea.code", {
    ...TYPING,
    rows: bytes.length > 60 ? 14 : 5,
    "aria-label": title.textContent ?? title,
  });
  const select = make(
    "select",
    { "aria-label": "Edit as" },
    names.map(name => make("option", name)),
  );
  const hint = make("p.note");
  let mode;

  function enter(name, text) {
    [mode, select.value, area.value] = [name, name, text];
    area.setSelectionRange(0, 0);
    put(hint, modes[name].hint);
  }
  select.onchange = () => {
    let current;
    try {
      current = modes[mode].read(area.value);
    } catch {
      current = encode(area.value);
    }
    const text = modes[select.value].write(current);
    if (text !== null) return enter(select.value, text);
    put(hint, `This value cannot be edited as ${select.value}.`);
    select.value = mode;
  };
  enter(names[0], modes[names[0]].write(bytes));
  const element = make("div.field", make("div.bar", make("span", title), select), area, hint);
  return { element, read: () => modes[mode].read(area.value) };
}

/**
 * Returns a field for a value of a JSON document. The server checks its syntax.
 * @param {string} bytes
 */
export function jsonField(bytes = "") {
  const text = decode(bytes);
  const area = make("textarea.code", { ...TYPING, rows: bytes.length > 60 ? 14 : 5 });
  area.value = tokenize(text) ? format(tokenize(text)) : text;
  area.setSelectionRange(0, 0);
  const hint = make("p.note", 'JSON, such as "text" with its quotes, 12, true, [] or {}.');
  const read = () => encode(tokenize(area.value)?.join("") ?? area.value);
  return { element: make("div", make("label", "Value", area), hint), read };
}
