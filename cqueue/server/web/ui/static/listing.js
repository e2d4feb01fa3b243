/**
 * Lists whose items the page knows all, such as queues and consumers: with search and sorting.
 *
 * Rows stay where they are while the user reads them. Their figures are updated, but new items and a new order are only
 * offered, above the list.
 */

import { look } from "./api.js";
import { fill, h } from "./dom.js";
import { count } from "./format.js";
import { remember, to } from "./router.js";
import { button, empty } from "./widgets.js";

const SHOWN = 100;
const LIMIT = 1_000;

/**
 * Returns {element, update}. one: what an item is called; name: gets the unique name of an item; text: what the search
 * looks at. isDense: show as many rows as possible. orders: {key: {title, compare}}, the first is the default. kept: survives a visit to another view.
 * rows: gets the shown items and {by, onSort}, returns an element; none: returns one if there are no items.
 */
export function listing({ one, parts, query, kept, orders, name, text = name, isDense = false, rows, none }) {
  const several = `${one}s`;
  const state = (kept.listing ??= { items: null, shown: [], known: new Set(), most: history.state?.most ?? SHOWN });
  const search = h("input", { type: "search", value: query.get("search") ?? "", "aria-label": `Search ${several}`, placeholder: `Search ${several}`, spellcheck: "false", "aria-keyshortcuts": "/", oninput: rearrange });
  const [first] = Object.keys(orders);
  const order = h("select", { "aria-label": "Order", onchange: rearrange }, Object.entries(orders).map(([value, { title }]) => h("option", { value, selected: value === query.get("order") }, title)));
  const element = h("section", { class: `card ${isDense ? "dense" : ""}`, "data-own": true });
  const bar = h("div", { class: "list-bar", "data-own": true }, search, order);
  const note = h("div", { class: "actions" });
  bar.append(note);

  function wanted() {
    const sought = search.value.trim().toLowerCase();
    return state.items.filter((item) => text(item).toLowerCase().includes(sought)).sort((a, b) => orders[order.value].compare(a, b) || (name(a) < name(b) ? -1 : 1));
  }

  function arrange() {
    if (!state.items) return;
    const items = wanted();
    state.shown = items.slice(0, state.most);
    state.known = new Set(items.map(name));
    draw(items);
  }

  /** After the user has changed the search or the order: the address has them, too. */
  function rearrange() {
    const place = { search: search.value.trim(), order: order.value === first ? "" : order.value };
    history.replaceState(history.state, "", to(parts, { ...Object.fromEntries(query), ...place }));
    showUpTo(SHOWN);
  }

  function showUpTo(most) {
    state.most = most;
    remember({ most });
    arrange();
  }

  function sortBy(by) {
    order.value = by;
    rearrange();
  }

  function draw(items) {
    const unseen = items.filter((item) => !state.known.has(name(item))).length;
    const isMoved = state.shown.some((item, at) => !items[at] || name(item) !== name(items[at]));
    const offer = unseen ? `${count(unseen)} new` : "Sort again";
    const isAll = items.length === state.items.length;
    fill(note, h("span", { class: "hint" }, isAll ? `${count(items.length)} ${items.length === 1 ? one : several}` : `${count(items.length)} of ${count(state.items.length)}`), button(offer, arrange, { kind: `${unseen ? "small primary" : "small"} ${unseen || isMoved ? "" : "off"}` }));
    fill(
      element,
      bar,
      state.shown.length ? rows(state.shown, { by: order.value, onSort: sortBy }) : state.items.length ? empty(`No ${one} matches`, "") : none(),
      items.length > state.shown.length && h("div", { class: "pages" }, button(`Show ${count(Math.min(SHOWN, items.length - state.shown.length))} more`, () => showUpTo(state.most + SHOWN))),
    );
  }

  if (state.items) draw(wanted());
  return {
    element,
    /** Show these items from now on. */
    update(items) {
      state.items = items;
      if (!state.shown.length) {
        arrange();
        return;
      }
      const found = new Map(items.map((item) => [name(item), item]));
      state.shown = state.shown.map((item) => found.get(name(item)) ?? { ...item, isGone: true });
      draw(wanted());
    },
  };
}

/** Compares by a number, the highest first. */
export const most = (number) => (a, b) => number(b) - number(a);

/** All items of a route that returns pages. name: of the field that has them; query: more parameters. */
export async function allOf(path, name, query = {}) {
  const items = [];
  let cursor = null;
  do {
    const page = await look(path, { ...query, limit: LIMIT, cursor });
    items.push(...page[name]);
    cursor = page.next ?? null;
  } while (cursor);
  return items;
}
