// The construction of elements, and the formatting of values.

"use strict";

const SVG_ELEMENTS = new Set(["svg", "g", "path", "line", "rect", "circle", "text"]);
const byId = id => document.getElementById(id);
const isPresent = value => value !== null && value !== undefined && value !== false;

/**
 * Creates an element. `children` may be nested in arrays, and null and false are skipped. Strings
 * become text nodes, so they are never parsed as HTML.
 */
function make(name, attributes, ...children) {
  const element = SVG_ELEMENTS.has(name)
    ? document.createElementNS("http://www.w3.org/2000/svg", name)
    : document.createElement(name);
  for (const [attribute, value] of Object.entries(attributes)) {
    if (isPresent(value)) element.setAttribute(attribute, value);
  }
  element.append(...children.flat(Infinity).filter(isPresent));
  return element;
}
const span = (classes, ...children) => make("span", { class: classes }, children);
const div = (classes, ...children) => make("div", { class: classes }, children);

/** Returns the nodes for `text`, in which backticks enclose code. */
const withCode = text => text.split("`").map((part, k) => (k % 2 ? make("code", {}, part) : part));

/**
 * Makes the content of `element` equal to `children`, and changes only the nodes that differ.
 * Replacing all of them would lose the focus, the selection and the scroll positions at every
 * refresh, and make a screen reader repeat the alerts.
 */
function update(element, ...children) {
  const wanted = [...div("", children).childNodes],
    existing = [...element.childNodes];
  existing.slice(wanted.length).forEach(node => node.remove());
  wanted.forEach((node, position) => {
    const old = existing[position];
    if (!old) return element.append(node);
    if (old.isEqualNode(node)) return;
    if (old.nodeName !== node.nodeName || !node.attributes) return old.replaceWith(node);
    for (const name of old.getAttributeNames()) {
      if (!node.hasAttribute(name)) old.removeAttribute(name);
    }
    for (const { name, value } of node.attributes) old.setAttribute(name, value);
    update(old, [...node.childNodes]);
  });
}

const whole = new Intl.NumberFormat("en", { maximumFractionDigits: 0 });
const short = new Intl.NumberFormat("en", { notation: "compact", maximumSignificantDigits: 3 });
const clock = new Intl.DateTimeFormat("en", { timeStyle: "medium", hourCycle: "h23" });
const list = new Intl.ListFormat("en-GB");
const plural = (count, word) => `${whole.format(count)} ${word}${count === 1 ? "" : "s"}`;
const sum = numbers => numbers.reduce((total, number) => total + number, 0);
const clamp = (value, least, most) => Math.min(Math.max(value, least), most);
const compareNames = new Intl.Collator("en", { numeric: true }).compare;

function bytes(count) {
  const step = Math.min(4, Math.floor(Math.log2(Math.max(count, 1)) / 10));
  const unit = ["B", "KiB", "MiB", "GiB", "TiB"][step];
  return `${Number((count / 1024 ** step).toPrecision(3))} ${unit}`;
}

function duration(us) {
  if (us >= 1e9) return age(us / 1e6);
  if (us >= 1e6) return `${short.format(us / 1e6)} s`;
  return us >= 1000 ? `${short.format(us / 1000)} ms` : `${whole.format(us)} µs`;
}

function age(seconds) {
  if (seconds < 120) return `${seconds} s`;
  return seconds < 7200 ? `${Math.round(seconds / 60)} min` : `${Math.round(seconds / 3600)} h`;
}
