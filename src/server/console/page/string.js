// One page of a string, as JSON, text or hex.

import { $, make, render } from "./dom.js";
import { editString } from "./edit.js";
import { formatsOf, showValue } from "./text.js";
import { button } from "./widgets.js";

// The format that the user has chosen, and the key that it applies to.
let choice = {};
let shown;

export function showString(page) {
  shown = page;
  const [[{ bytes }]] = page.rows;
  const formats = formatsOf(bytes);
  const format =
    choice.key === page.key && formats.includes(choice.format) ? choice.format : formats[0];
  const choose = format => () => {
    choice = { key: shown.key, format };
    showString(shown);
  };
  const option = name =>
    button(name, choose(name), "plain", { "aria-pressed": String(name === format) });
  const isWhole = bytes.length === page.length;
  render($("value-tools"), [formats, format, isWhole, page.may], () => [
    make("div.switch", { role: "group", "aria-label": "Format" }, formats.map(option)),
    page.may.edit &&
      button(isWhole ? "Edit" : "Edit this page", () => editString(shown), "primary"),
  ]);
  render($("value"), [bytes, format, page.cursor], () => showValue(bytes, format, +page.cursor));
}
