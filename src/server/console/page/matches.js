// The elements of a collection that contain a text. It reads one page after another, because lists
// and streams have no scan with a pattern.

// A search pauses when it has found this many more elements, or has read this many more pages.
const [MATCHES_STEP, PAGES_STEP] = [100, 200];

/**
 * @typedef {{bytes: string}} Cell
 * @typedef {{name?: Cell, value?: Cell, fields?: Cell[]}} Element
 * @typedef {{type: string, next: string | null, readAt: (cursor: string) => Promise<Page>}} Page
 */

export class Matches {
  /** @type {{page: Page, element: Element}[]} */
  found = [];
  searched = 0;
  /** @type {string | null} The next page. */
  cursor = "";
  /** @type {unknown} */
  error = null;
  isRunning = false;
  #isCanceled = false;

  /**
   * @param {Page} page Any page of the collection.
   * @param {string} bytes
   * @param {(page: Page) => Element[]} elementsOf
   * @param {() => void} onchange
   */
  constructor(page, bytes, elementsOf, onchange) {
    this.page = page;
    this.bytes = bytes;
    this.elementsOf = elementsOf;
    this.onchange = onchange;
  }

  cancel() {
    this.#isCanceled = true;
  }

  async run() {
    const wanted = this.found.length + MATCHES_STEP;
    this.isRunning = true;
    this.error = null;
    try {
      for (let pages = 0; pages < PAGES_STEP && this.found.length < wanted; pages++) {
        if (this.cursor === null || this.#isCanceled) break;
        this.#add(await this.page.readAt(this.cursor));
      }
    } catch (error) {
      this.error = error;
    }
    this.isRunning = false;
    if (!this.#isCanceled) this.onchange();
  }

  /** @param {Page} page */
  #add(page) {
    // The key may have been deleted or replaced.
    const elements = page.type === this.page.type ? this.elementsOf(page) : null;
    this.cursor = elements && page.next;
    for (const element of elements ?? []) {
      const cells = [element.name, element.value, ...(element.fields ?? [])];
      if (cells.some(cell => cell?.bytes.includes(this.bytes))) this.found.push({ page, element });
      this.searched++;
    }
  }
}
