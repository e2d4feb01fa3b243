/** The part of the address behind `#`: which view is shown, and its filter. Changing it loads nothing anew. */

const KEPT_MAX = 50;
/** What views remember for each entry of the browser's history, by the key in its state. */
const memories = new Map();
let lastKey = 0;

/** "#/jobs?status=DEAD" → {parts: ["jobs"], query}. */
export function place() {
  const [path, query = ""] = location.hash.replace(/^#\/?/, "").split("?");
  return { parts: path.split("/").filter(Boolean).map(decoded), query: new URLSearchParams(query) };
}

/** The address of a view. */
export function to(parts, query = {}) {
  const given = Object.entries(query).flatMap(([name, value]) => [value].flat().filter(Boolean).map((one) => [name, one]));
  const search = new URLSearchParams(given).toString();
  return `#/${parts.map(encodeURIComponent).join("/")}${search && `?${search}`}`;
}

/** Go there. */
export const go = (parts, query) => (location.hash = to(parts, query));

/** An object that belongs to the current entry of the browser's history: the same again after Back. y: scroll position. */
export function memory() {
  const key = history.state?.key ?? `${Date.now()}-${(lastKey += 1)}`;
  if (!history.state?.key) history.replaceState({ key }, "");
  if (!memories.has(key)) memories.set(key, { y: history.state.y ?? 0 });
  if (memories.size > KEPT_MAX) memories.delete(memories.keys().next().value);
  return memories.get(key);
}

/** Store values in the current entry of the browser's history. `history.state` has them even after a reload. */
export function remember(values) {
  try {
    history.replaceState({ ...history.state, ...values }, "");
  } catch {
    // Safari refuses more than 100 changes in ten seconds, which a held key can cause.
  }
}

function decoded(part) {
  try {
    return decodeURIComponent(part);
  } catch {
    return part;
  }
}
