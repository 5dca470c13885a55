// Completes command names, options and keys, as a WAI-ARIA combobox, and shows a command's syntax.

import { call } from "./api.js";
import { encode, literalPattern } from "./bytes.js";
import { make, render } from "./dom.js";
import { route } from "./route.js";
import { quote, splitWords } from "./words.js";

const CHOICES_MAX = 50;

// Keys are looked up after this pause in typing.
const TYPING_MS = 150;

/**
 * @typedef {{name: string, syntax: string, summary: string}} Command
 * @typedef {{head: string, text: string, detail?: string}} Choice The line becomes `head + text`.
 */

export class Completion {
  /** @type {Command[]} */
  #commands = [];
  /** @type {Choice[]} */
  #choices = [];
  #active = -1;
  #timer = 0;

  /**
   * @param {HTMLInputElement} input
   * @param {HTMLElement} list
   * @param {HTMLElement} hint
   */
  constructor(input, list, hint) {
    this.input = input;
    this.list = list;
    this.hint = hint;
    input.addEventListener("input", () => this.#suggest());
    input.addEventListener("blur", () => this.close());
    // A click on the list leaves the focus in the field.
    list.onmousedown = event => event.preventDefault();
  }

  /** Fetches the user's commands, unless an earlier call has succeeded. */
  async load() {
    if (this.#commands.length) return;
    this.#commands = (await call("commands").catch(() => null))?.rows ?? [];
    if (this.input === document.activeElement) this.#suggest();
  }

  close() {
    this.#show([]);
  }

  /**
   * Handles a key, and returns whether the list has used it.
   * @param {KeyboardEvent} event
   */
  press({ key, shiftKey }) {
    const [choices, active] = [this.#choices, this.#active];
    if (!choices.length || shiftKey) return false;
    if (key === "ArrowDown") this.#show(choices, (active + 1) % choices.length);
    else if (key === "ArrowUp") this.#show(choices, (active > 0 ? active : choices.length) - 1);
    else if (key === "Tab") this.#accept(choices[Math.max(active, 0)]);
    else if (key === "Enter" && active >= 0) this.#accept(choices[active]);
    else if (key === "Escape") this.close();
    else return false;
    return true;
  }

  /** @param {Choice} choice */
  #accept({ head, text }) {
    this.input.value = `${head}${text} `;
    this.#suggest();
  }

  #normalized() {
    return this.input.value.trimStart().replace(/ +/g, " ").toUpperCase();
  }

  /** Returns the command that the line starts with, if the user may run it. */
  command() {
    const line = this.#normalized() + " ";
    return this.#commands.findLast(({ name }) => line.startsWith(name + " "));
  }

  #suggest() {
    const [{ value, selectionEnd }, line] = [this.input, this.#normalized()];
    if (!line || selectionEnd !== value.length) return this.close();
    const named = this.#commands.filter(({ name }) => name.startsWith(line));
    this.#show(named.map(({ name, summary }) => ({ head: "", text: name, detail: summary })));

    const head = value.slice(0, value.lastIndexOf(" ") + 1);
    const [command, before, word] = [this.command(), splitWords(head), value.slice(head.length)];
    if (named.length || !command || !before || !word) return;
    const isFirst = before.length === command.name.split(" ").length;
    if ((isFirst ? /^(key|source)\b/ : /^key \[key /).test(command.syntax)) {
      this.#timer = setTimeout(() => this.#suggestKeys(head, word), TYPING_MS);
      return;
    }
    const options = [...new Set(command.syntax.match(/\b[A-Z][A-Z\d_-]+\b/g))];
    const matching = options.filter(option => option.startsWith(word.toUpperCase()));
    this.#show(matching.map(text => ({ head, text })));
  }

  /**
   * @param {string} head
   * @param {string} prefix
   */
  async #suggestKeys(head, prefix) {
    const [before, pattern] = [this.#choices, btoa(literalPattern(encode(prefix)) + "*")];
    /** @type {{keys: {name: string, type: string}[]} | null} */
    const found = await call("search", { database: route().database, pattern }).catch(() => null);
    if (!found || before !== this.#choices) return;
    this.#show(found.keys.map(key => ({ head, text: quote(atob(key.name)), detail: key.type })));
  }

  /** @param {Choice[]} choices */
  #show(choices, active = -1) {
    clearTimeout(this.#timer);
    [this.#choices, this.#active] = [choices.slice(0, CHOICES_MAX), active];
    const items = this.#choices.map((choice, at) => {
      const state = { id: `choice-${at}`, role: "option", "aria-selected": String(at === active) };
      const content = [make("span.name", choice.text), make("span.detail", choice.detail)];
      return make("div", { ...state, onclick: () => this.#accept(choice) }, content);
    });
    this.list.replaceChildren(...items);
    this.list.hidden = !items.length;
    this.input.ariaExpanded = String(items.length > 0);
    this.input.setAttribute("aria-activedescendant", items[active]?.id ?? "");
    (items[active] ?? items[0])?.scrollIntoView({ block: "nearest" });
    const command = this.command();
    const syntax = command && make("div.name", `${command.name} ${command.syntax}`);
    render(this.hint, [command], () => [syntax, command?.summary]);
  }
}
