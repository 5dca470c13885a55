// An element that shows the response to one request, page by page, and keeps it up to date.

import { call } from "./api.js";
import { make, render } from "./dom.js";
import { button, empty, sentence } from "./widgets.js";

/** @typedef {Error & {status?: number}} Failure */

/** @template Page */
export class Panel {
  element = make("div", { tabindex: -1 });
  /**
   * The requests for the pages up to the current one.
   * @type {object[]}
   */
  #requests = [];
  #isPaused = true;

  /**
   * @param {string} name The request. If its response has `after`, another page follows.
   * @param {(page: Page) => unknown} build Returns the elements that show a response.
   */
  constructor(name, build) {
    this.name = name;
    this.build = build;
  }

  /**
   * Shows the first page of a request, or nothing.
   * @param {object | null} request
   */
  open(request) {
    [this.#requests, this.#isPaused] = [[], true];
    render(this.element, !request, () => request && empty("Loading…"));
    if (request) this.#load([request]);
  }

  async update() {
    if (!this.#isPaused && !this.#isInUse()) await this.#load(this.#requests);
  }

  // Whether new rows would lose a click, a text selection, or the focus that a dialog restores.
  #isInUse() {
    const selection = getSelection();
    if (selection?.type === "Range" && this.element.contains(selection.anchorNode)) return true;
    return this.element.matches(":active") || !!document.querySelector("dialog[open]");
  }

  /** @param {object[]} requests */
  async #turn(requests) {
    await this.#load(requests);
    this.element.focus();
    this.element.scrollIntoView();
  }

  /** @param {object[]} requests */
  async #load(requests) {
    const [isUpdate, request] = [requests === this.#requests, requests.at(-1)];
    [this.#requests, this.#isPaused] = [requests, true];
    const page = await call(this.name, request).catch(error => ({
      error: sentence(error),
      isDenied: error.status === 403,
    }));
    if (requests !== this.#requests) return;
    // The node logs each denial, so a denied request is not repeated.
    this.#isPaused = !!page.isDenied;
    if (isUpdate && !page.isDenied && this.#isInUse()) return;
    const next = [...requests, { ...request, after: page.after }];
    render(this.element, [page, requests], () => [
      make(
        "div",
        { role: page.error && "alert" },
        page.error ? make("p.alert", page.error) : this.build(page),
      ),
      make(
        "div.buttons.pager",
        requests.length > 1 && button("Previous", () => this.#turn(requests.slice(0, -1))),
        page.after && button("Next", () => this.#turn(next)),
      ),
    ]);
  }
}
