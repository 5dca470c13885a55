// The command line. Its history stays in this tab's storage until the user logs out.

import { call, chosenGroup } from "./api.js";
import { encode } from "./bytes.js";
import { Completion } from "./completion.js";
import { confirm, writeFailure } from "./confirm.js";
import { $, make, put } from "./dom.js";
import { DATABASES, go, route } from "./route.js";
import { showValue } from "./text.js";
import { plural, sentence, showError } from "./widgets.js";
import { quote, splitWords } from "./words.js";

const RESULTS_MAX = 50;
const HISTORY_MAX = 100;
const HISTORY_LINE_MAX = 10000;

/**
 * The commands that need a confirmation, with their effects.
 * @type {[RegExp, string][]}
 */
const DESTRUCTIVE = [
  [/^FLUSHALL /, "deletes all keys of all databases"],
  [/^(FLUSHDB|MCFLUSH) /, "deletes all keys of the selected database"],
  [/^(DEL|DELEX|DELIFEQ|MCDEL|UNLINK|IMPORT (FLUSHSLOTS|PRUNE)) /, "deletes keys"],
  [/^(LTRIM|XTRIM|ARDELRANGE|ZREMRANGEBY\w+) /, "can delete any number of elements"],
  [/^SWAPDB /, "exchanges the keys of two databases for all clients"],
  [/^XGROUP (DESTROY|DELCONSUMER) /, "discards pending entries"],
  [/^XGROUP SETID /, "makes a consumer group skip or repeat entries"],
  [/^LEASE REVOKE /, "deletes the keys of a lease and releases its locks"],
  [/^(SCRIPT|FUNCTION) (FLUSH|DELETE|RESTORE) /, "can delete code that applications call"],
  [/^ACL DELUSER /, "deletes users and disconnects their clients"],
  [/^ACL SETUSER /, "changes a user, which can lock out its clients"],
  [/^CONFIG (SET|REPLICATE) /, "changes settings, some of which cause evictions"],
  [/^RENAME /, "overwrites any key that has the new name"],
  [/^ACL RUN /, "runs another command, which may delete data"],
  [/^(CLIENT (KILL|PAUSE)|DEBUG|(CLUSTER |SENTINEL )?FAILOVER) /, "can interrupt other clients"],
  [/^SHUTDOWN /, "stops the node"],
  [/^KEYS /, "reads all key names at once, which is slow in a large database"],
];

// The node reports which commands have a password. These words also reveal one in a command that
// is mistyped or gets no response.
const SECRET = /^(auth2?|setuser|requirepass|masterauth|[a-z-]+-pass(word)?|>.+)$/i;

/** @param {string[]} words */
const looksSecret = words => words.some(word => SECRET.test(word));

const input = /** @type {HTMLInputElement} */ ($("command-line"));
const [form, log, list, hint, alert] = ["form", "log", "choices", "hint", "error"].map(
  name => /** @type {HTMLElement} */ ($(`command-${name}`)),
);

/**
 * @typedef {null | {integer: string} | {status: string} | {error: string}
 *   | {bytes: string, length: number}} Scalar
 * @typedef {Scalar | Reply[]} Reply
 */

/**
 * @param {Reply} reply
 * @param {boolean} [isReport] Whether CRLF is only a line break, and not data.
 * @returns {HTMLElement}
 */
function showReply(reply, isReport) {
  if (reply === null) return make("span.absent", "(nil)");
  if (Array.isArray(reply)) {
    const items = reply.map(element => make("li", showReply(element)));
    return items.length ? make("ol", items) : make("span.absent", "(empty array)");
  }
  if ("integer" in reply) return make("div", make("span.absent", "(integer) "), reply.integer);
  if ("status" in reply) return showValue(encode(reply.status), "Text");
  if ("error" in reply) return make("div.failure", showValue(encode(reply.error), "Text"));
  const bytes = atob(reply.bytes);
  const rest = reply.length - bytes.length;
  const note = rest > 0 && make("span.absent", `… ${plural(rest, "more byte")}`);
  return make("div", showValue(isReport ? bytes.replaceAll("\r\n", "\n") : bytes, "Text"), note);
}

class History {
  // The number of steps back from the line that is being typed.
  #steps = 0;
  #draft = "";
  /**
   * The lines that may contain a password, and therefore stay out of the storage.
   * @type {string[]}
   */
  #unstored = [];

  /** @param {string} user */
  constructor(user) {
    const stored = JSON.parse(sessionStorage.history ?? "{}");
    this.user = user;
    /** @type {string[]} */
    this.lines = stored.user === user ? stored.lines : [];
  }

  /**
   * @param {string} line
   * @param {boolean} isSecret
   */
  add(line, isSecret) {
    if (line.length > HISTORY_LINE_MAX) return;
    this.lines = [line, ...this.lines.filter(other => other !== line)].slice(0, HISTORY_MAX);
    this.#unstored = this.lines.filter(it =>
      it === line ? isSecret : this.#unstored.includes(it),
    );
    const lines = this.lines.filter(it => !this.#unstored.includes(it));
    sessionStorage.history = JSON.stringify({ user: this.user, lines });
  }

  rewind() {
    this.#steps = 0;
  }

  /** @param {1 | -1} step 1 recalls an older line. */
  recall(step) {
    if (this.#steps === 0) this.#draft = input.value;
    this.#steps = Math.max(0, Math.min(this.#steps + step, this.lines.length));
    input.value = this.lines[this.#steps - 1] ?? this.#draft;
  }
}

/**
 * Returns the words for display, with the arguments masked if they may contain a password.
 * @param {string[]} words
 * @param {boolean} isSecret
 */
const echo = (words, isSecret) =>
  isSecret ? `${quote(words[0])} (redacted)` : words.map(quote).join(" ");

/**
 * @param {number} database
 * @param {number | null} [group]
 */
const place = (database, group) => `db ${database}${group ? `, group ${group}` : ""}`;

/**
 * Runs a command and shows its reply. Returns whether it may contain a password, and whether the
 * node has not recognized it.
 * @param {string[]} words
 * @param {{database: number, group?: number}} target
 * @param {boolean} isListed Whether the completion has this command.
 */
async function run(words, target, isListed) {
  const result = make("div.result", make("span.absent", `Running ${quote(words[0])}…`));
  log.append(result);
  if (log.children.length > RESULTS_MAX) log.firstElementChild?.remove();
  result.scrollIntoView();
  const request = { ...target, words: words.map(btoa) };
  const response = await call("command", request).catch(error => ({
    reply: { error: sentence(writeFailure(error)) },
  }));
  const { reply, cut, secret, in_group, unknown: isUnknown = false } = response;
  // An unknown command may be a mistyped AUTH, and its error repeats the arguments.
  if (isUnknown) [reply.error] = reply.error.split(", with args");
  const isSecret = (secret ?? !isListed) || isUnknown || looksSecret(words);
  const where = make("span.detail", place(target.database, in_group));
  result.replaceChildren(
    make("div.bar", make("strong.name", echo(words, isSecret)), where),
    showReply(reply, /^(INFO|CLUSTER)$/i.test(words[0])),
    cut ? make("p.absent", "The reply is too long to show in full.") : "",
  );
  result.scrollIntoView();
  return { isSecret, isUnknown };
}

/** @param {{user: string}} session */
export function commandView({ user }) {
  const [history, completion] = [new History(user), new Completion(input, list, hint)];

  /**
   * @param {string} line
   * @param {string[]} words
   */
  async function submit(line, words) {
    const target = { database: route().database, group: chosenGroup() };
    const text = words.join(" ").toUpperCase() + " ";
    const [, effect] = DESTRUCTIVE.find(([pattern]) => pattern.test(text)) ?? [];
    const warning = effect && [
      make("pre.value", `db ${target.database} › `, echo(words, looksSecret(words))),
      make("p", `This command ${effect}.`),
      target.group && make("p", `A command without keys runs only in group ${target.group}.`),
    ];
    if (warning && !(await confirm("Run command", warning, "Run"))) return;
    const isListed = !!completion.command();
    input.value = "";
    history.rewind();
    completion.close();
    const database = Number(/^SELECT (\d+) $/.exec(text)?.[1]);
    if (database < DATABASES) go({ view: "command", database });
    else if (text === "CLEAR ") log.replaceChildren();
    else {
      const { isSecret, isUnknown } = await run(words, target, isListed);
      if (isUnknown || !isSecret) history.add(line, isSecret);
    }
  }

  form.onsubmit = async event => {
    event.preventDefault();
    const words = splitWords(input.value);
    showError(alert, !words && "a quote must be closed, and then followed by a space");
    if (form.ariaBusy || !words?.length) return;
    form.ariaBusy = "true";
    input.focus();
    await submit(input.value, words).finally(() => (form.ariaBusy = null));
  };
  input.onkeydown = event => {
    if (event.isComposing) return;
    if (completion.press(event)) return event.preventDefault();
    if (event.key !== "ArrowUp" && event.key !== "ArrowDown") return;
    event.preventDefault();
    history.recall(event.key === "ArrowUp" ? 1 : -1);
    completion.close();
  };
  // The field would join the lines, and so turn later commands into arguments of the first.
  input.onpaste = event => {
    if (!/[\r\n]/.test(event.clipboardData?.getData("text").trim() ?? "")) return;
    event.preventDefault();
    showError(alert, "the pasted text has several lines; paste one command at a time");
  };

  return {
    /** @param {{database: number}} target */
    open({ database }) {
      put($("command-prompt"), `db ${database} ›`);
      if (!document.activeElement?.matches("select")) input.focus();
      completion.load();
    },
    update: () => completion.load(),
  };
}
