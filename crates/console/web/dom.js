// Builds elements, and updates the page to match them. A string always becomes a text node, never markup.
// Any string may quote a user's key, so its hidden characters are escaped.

import { visible } from "./keys.js";

/** @typedef {Node | string | false | null | undefined} Child */
/** @typedef {Record<string, string | number | boolean | undefined>} Attributes */

const SVG_TAGS = new Set(["svg", "g", "title", "path", "rect", "line", "text"]);

/**
 * An element. An absent child becomes an empty text node, so that its siblings keep their positions in `patch`.
 * @param {string} selector A tag and its classes, such as `p.note`.
 * @param {Attributes} [attributes]
 * @param {(Child | Child[])[]} children
 * @returns {Element}
 */
export function h(selector, attributes = {}, ...children) {
  const [tag = "div", ...classes] = selector.split(".");
  const element = SVG_TAGS.has(tag)
    ? document.createElementNS("http://www.w3.org/2000/svg", tag)
    : document.createElement(tag);
  if (classes.length > 0) element.setAttribute("class", classes.join(" "));
  for (const [name, value] of Object.entries(attributes)) {
    if (value === false || value === undefined) continue;
    const text = value === true ? "" : String(value);
    element.setAttribute(name, name === "title" ? visible(text) : text);
  }
  element.append(...children.flat().map((child) => (typeof child === "string" ? visible(child) : child || "")));
  return element;
}

/**
 * Changes `old` to equal `fresh`. Nodes that stay keep the focus, the selection and typed text.
 * @param {ChildNode} old
 * @param {ChildNode} fresh
 */
export function patch(old, fresh) {
  if (old.isEqualNode(fresh)) return;
  if (!(old instanceof Element && fresh instanceof Element) || old.tagName !== fresh.tagName || old.id !== fresh.id) {
    old.replaceWith(fresh);
    return;
  }
  // A field follows its attribute only until the user changes it.
  if (old instanceof HTMLInputElement && fresh instanceof HTMLInputElement && old.defaultValue !== fresh.value) {
    old.value = fresh.value;
  }
  if (old instanceof HTMLOptionElement && fresh instanceof HTMLOptionElement && fresh.defaultSelected) {
    old.selected = true;
  }
  for (const name of old.getAttributeNames()) if (!fresh.hasAttribute(name)) old.removeAttribute(name);
  for (const { name, value } of fresh.attributes) if (old.getAttribute(name) !== value) old.setAttribute(name, value);
  const [olds, freshes] = [[...old.childNodes], [...fresh.childNodes]];
  for (const extra of olds.slice(freshes.length)) extra.remove();
  freshes.forEach((child, index) => {
    const current = olds[index];
    if (current) patch(current, child);
    else old.append(child);
  });
}
