/**
 * Creates elements, and updates those on the page in place.
 *
 * Data of jobs and queues becomes text nodes, or values of attributes that load and run nothing. Nothing here or in
 * another module parses HTML.
 */

/** Set by the user or by a running action, so updates leave them alone. */
const KEPT = new Set(["aria-busy", "open"]);
const HANDLERS = ["onclick", "onchange", "oninput", "onsubmit", "onkeydown", "ontoggle"];

/** An element. Attributes: false, null and undefined leave one out; functions are handlers; `css` has properties. */
export const h = (name, attributes, ...children) => furnished(document.createElement(name), attributes, children);

/** The same for a part of a drawing. */
export const svg = (name, attributes, ...children) => furnished(document.createElementNS(SVG, name), attributes, children);

function furnished(element, attributes, children) {
  for (const [key, value] of Object.entries(attributes ?? {})) {
    if (value === false || value === null || value === undefined) continue;
    if (typeof value === "function") element[key] = value;
    else if (key === "css") Object.entries(value).forEach(([property, text]) => element.style.setProperty(property, text));
    else element.setAttribute(key, value === true ? "" : value);
  }
  element.append(...children.flat(Infinity).filter((child) => child !== false && child !== null && child !== undefined));
  return element;
}

const SVG = "http://www.w3.org/2000/svg";
const ICONS = {
  sun: "M12 3v2M12 19v2M3 12h2M19 12h2M5.6 5.6 7 7M17 17l1.4 1.4M5.6 18.4 7 17M17 7l1.4-1.4M12 8a4 4 0 1 0 0 8 4 4 0 0 0 0-8Z",
  moon: "M20 14.5A8 8 0 0 1 9.5 4 8 8 0 1 0 20 14.5Z",
  auto: "M12 4a8 8 0 1 0 0 16 8 8 0 0 0 0-16ZM12 4v16M15 5.5v13M18 8v8",
  plus: "M12 5v14M5 12h14",
  next: "M9 6l6 6-6 6",
  close: "M6 6l12 12M18 6 6 18",
  out: "M14 4h5v16h-5M10 8l-4 4 4 4M6 12h9",
  copy: "M9 9h10v11H9zM15 9V4H5v11h4",
};

/** A drawing beside a text; screen readers skip it. */
export const icon = (name) => svg("svg", { viewBox: "0 0 24 24", class: "icon", "aria-hidden": "true" }, svg("path", { d: ICONS[name] }));

/** Matches a table or list with `data-steady` while the pointer or the focus is in it, and one that is always steady. */
const HELD = '[data-steady]:is(:hover, :focus-within, [data-steady="always"])';
/** Matches the parent of its rows. */
const ROWS = `${HELD} tbody, ${HELD}:not(.table)`;

/** The keys of the rows in `element` that have to stay in place now. */
export const heldKeys = (element) => [...element.querySelectorAll(`:is(${ROWS}) > [data-key]`)].map((row) => row.dataset.key);

/** The wanted rows in the order of the shown ones, and new rows last. A row that is gone stays, without its actions. */
function inShownOrder(parent, rows) {
  const shown = [...parent.children].filter((row) => row.dataset.key !== undefined);
  const byKey = Map.groupBy(rows, (row) => row.dataset.key);
  const kept = shown.map((known) => byKey.get(known.dataset.key)?.shift() ?? retired(known));
  const added = rows.filter((row) => !kept.includes(row));
  // A list of the newest jobs would grow for as long as the pointer rests on it.
  const isFull = parent.closest("[data-feed]") && kept.length > 2 * rows.length;
  return isFull ? kept : [...kept, ...added];
}

function retired(row) {
  row.classList.add("faded", "gone");
  for (const button of row.querySelectorAll("button")) Object.assign(button, { onclick: null, ariaDisabled: "true" });
  return row;
}

/**
 * Replace the children of `parent`. Existing elements that match new ones are updated, so they keep focus and scroll position.
 *
 * The rows of an element with `data-steady` keep their places while the user may be about to press one of their buttons.
 */
export function fill(parent, ...children) {
  const given = children.flat(Infinity).filter((child) => child !== false && child !== null && child !== undefined);
  const wanted = parent.matches(ROWS) ? inShownOrder(parent, given) : given;
  wanted.forEach((child, position) => {
    const next = typeof child === "string" ? document.createTextNode(child) : child;
    const at = parent.childNodes[position];
    const known = find(parent, at, next);
    if (known === next) return;
    if (known === null) {
      parent.insertBefore(next, at ?? null);
      return;
    }
    if (known !== at) parent.insertBefore(known, at);
    become(known, next);
  });
  while (parent.childNodes.length > wanted.length) parent.lastChild.remove();
}

/** The child of `parent`, from `at` on, that can be updated to `next`; null: none. */
function find(parent, at, next) {
  if (next.parentNode === parent) {
    if (next !== at) parent.insertBefore(next, at);
    return next;
  }
  const key = next.dataset?.key;
  for (let known = at; known; known = known.nextSibling) {
    if (known.nodeName === next.nodeName && known.dataset?.key === key && !isOwn(known) && !isOwn(next)) return known;
    if (key === undefined) return null;
  }
  return null;
}

/** Elements that a module keeps a reference to are inserted themselves. */
const isOwn = (element) => element.dataset?.own !== undefined;

function become(known, next) {
  if (known.nodeType === Node.TEXT_NODE) {
    if (known.data !== next.data) known.data = next.data;
    return;
  }
  for (const { name } of [...known.attributes]) if (!next.hasAttribute(name) && !KEPT.has(name)) known.removeAttribute(name);
  for (const { name, value } of next.attributes) if (known.getAttribute(name) !== value && !KEPT.has(name)) known.setAttribute(name, value);
  for (const handler of HANDLERS) known[handler] = next[handler];
  // The field that the user is typing in keeps its value.
  if ("value" in known && known.nodeName !== "BUTTON" && known.nodeName !== "LI" && known !== document.activeElement) {
    known.value = next.value;
    known.checked = next.checked;
  }
  fill(known, [...next.childNodes]);
}
