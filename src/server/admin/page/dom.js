// Builds and updates elements. Strings always become text nodes, never markup.

export const $ = id => document.getElementById(id);

// Sets a node's text. Unchanged text keeps its selection.
export function put(node, text) {
  if (node.textContent !== text) node.textContent = text;
}

// Creates an element from a selector such as "td.number", optional attributes, and children. An
// attribute such as `onclick` adds a listener. Children that are false, null or undefined are
// omitted.
export function make(selector, ...children) {
  const [name, ...classes] = selector.split(".");
  const node = document.createElement(name);
  if (classes.length) node.className = classes.join(" ");
  const attributes = children[0]?.constructor === Object ? children.shift() : {};
  for (const [attribute, value] of Object.entries(attributes)) {
    if (attribute.startsWith("on")) node.addEventListener(attribute.slice(2), value);
    else if (isPresent(value)) node.setAttribute(attribute, value);
  }
  for (const child of children.flat(Infinity).filter(isPresent)) node.append(child);
  return node;
}

const isPresent = value => value !== false && value !== null && value !== undefined;

// Replaces a node's children with those that `build` returns, unless `data` is the same as last
// time. The focus stays at the same position among the links and buttons.
export function render(node, data, build) {
  const json = JSON.stringify(data);
  if (json === node.json) return;
  node.json = json;
  const controls = () => [...node.querySelectorAll("a, button")];
  const focused = controls().indexOf(document.activeElement);
  node.replaceChildren(...[build()].flat().filter(isPresent));
  if (focused >= 0) (controls()[focused] ?? controls().at(-1))?.focus({ preventScroll: true });
}
