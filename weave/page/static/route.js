// Keeps the view, the search, the sort order and the selection in the URL's fragment, so that a link restores them.

let params = new URLSearchParams(location.hash.slice(1));
addEventListener("hashchange", () => {
  params = new URLSearchParams(location.hash.slice(1));
});

/** @param {string} name */
export function param(name) {
  return params.get(name) ?? "";
}

/** Return the keys of the groups that are unfolded on the map. */
export function unfolded() {
  return params.getAll("open");
}

/** Return a link to the current page with some parameters changed. @param {Record<string, string | string[]>} changes */
export function href(changes) {
  const changed = new URLSearchParams(params);
  if ("to" in changes) changed.delete("port"); // the port belongs to the selected connection
  for (const [name, value] of Object.entries(changes)) {
    changed.delete(name);
    for (const item of [value].flat()) if (item) changed.append(name, item);
  }
  return `#${changed}`;
}

/** Return a link to a view. @param {string} view @param {Record<string, string>} changes */
export function viewHref(view, changes = {}) {
  return href({ view, sort: "", page: "", select: "", to: "", ...changes });
}

/** Change parameters without adding a history entry. @param {Record<string, string | string[]>} changes */
export function navigate(changes) {
  history.replaceState(null, "", href(changes));
  dispatchEvent(new Event("hashchange"));
}

/** Ask for the page to be drawn again, after a change that is not in the URL. */
export function redraw() {
  dispatchEvent(new Event("redraw"));
}

/** Return a test of whether a lower-case text contains every word of the search; null if the search is empty. */
export function searchTest() {
  const words = param("q").toLowerCase().split(/\s+/).filter(Boolean);
  return words.length ? (/** @type {string} */ text) => words.every((word) => text.includes(word)) : null;
}

/** Return the rows that match the search. @template T @param {T[]} rows @param {(row: T) => string} text */
export function searched(rows, text) {
  const test = searchTest();
  return test ? rows.filter((row) => test(text(row).toLowerCase())) : rows;
}
