// A sortable, paged table. On a narrow screen, the style sheet shows each row as a card.

import { h } from "./dom.js";
import { compare, number, plural, sortKey } from "./format.js";
import { navigate, param } from "./route.js";
import { hint } from "./widgets.js";

const PAGE_ROWS = 50;
/** The position of each row at the last sort. While the user points at the table, its rows keep these positions. */
let held = { order: "", positions: new Map() };

/**
 * Return the main table of a view. The URL holds its sort order and page.
 * @template Row
 * @param {string} noun @param {Column<Row>[]} allColumns @param {Row[]} rows @param {(row: Row) => string} keyOf
 * @param {Content} tools
 */
export function pagedTable(noun, allColumns, rows, keyOf, tools = null) {
  const columns = withoutEmpty(allColumns, rows);
  const title = param("sort").replace(/^-/, "");
  const column = columns.find((each) => each.title === title) ?? /** @type {Column<Row>} */ (allColumns[0]);
  const isDescending = param("sort").startsWith("-");
  const pages = Math.ceil(rows.length / PAGE_ROWS);
  const page = Math.max(1, Math.min(pages, Number.parseInt(param("page"), 10) || 1));
  const shown = sorted(rows, column, isDescending, keyOf).slice((page - 1) * PAGE_ROWS, page * PAGE_ROWS);
  const header = (/** @type {Column<Row>} */ each) => {
    const direction = isDescending ? "descending" : "ascending";
    const descends = each === column ? !isDescending : each.numeric;
    const onclick = () => navigate({ sort: `${descends ? "-" : ""}${each.title}`, page: "" });
    const props = { scope: "col", class: each.numeric && "numeric", "aria-sort": each === column && direction };
    return h("th", props, h("button", { type: "button", onclick }, each.title));
  };
  const count = `${plural(rows.length, noun)}${param("q") ? ` matching “${param("q")}”` : ""}`;
  return [
    h("div", { class: "toolbar" }, hint(count), tools, pages > 1 && pager(page, pages)),
    rows.length > 0 && tableOf(`${noun}s`, columns.map(header), columns, shown, keyOf),
  ];
}

/** Return the columns in which a row has content. @template Row @param {Column<Row>[]} columns @param {Row[]} rows */
function withoutEmpty(columns, rows) {
  return columns.filter(({ value, cell = value }) => rows.some((row) => (cell(row) ?? "") !== ""));
}

/** @template Row @param {Row[]} rows @param {Column<Row>} column @param {boolean} isDescending @param {(row: Row) => string} keyOf */
function sorted(rows, column, isDescending, keyOf) {
  const order = ["view", "sort", "q", "denied"].map(param).join("\n");
  const isHeld = order === held.order && document.querySelector("#view tbody:is(:hover, :focus-within)");
  const sign = isDescending && !isHeld ? -1 : 1;
  const entries = rows.map((row) => {
    const key = keyOf(row);
    const value = isHeld ? (held.positions.get(key) ?? Number.POSITIVE_INFINITY) : column.value(row);
    return { row, key, value: typeof value === "string" ? sortKey(value) : value };
  });
  entries.sort((a, b) => sign * compare(a.value, b.value) || compare(a.key, b.key));
  // Names do not change between updates, so only the order of a numeric column has to be recorded.
  held = { order: column.numeric ? order : "", positions: new Map() };
  if (column.numeric) for (const { key } of entries) held.positions.set(key, held.positions.size);
  return entries.map(({ row }) => row);
}

/** @param {number} page @param {number} pages */
function pager(page, pages) {
  const button = (/** @type {string} */ text, /** @type {number} */ target) => {
    const onclick = () => navigate({ page: String(target) });
    return h("button", { type: "button", disabled: target < 1 || target > pages, onclick }, text);
  };
  const position = h("span", {}, `Page ${number(page)} of ${number(pages)}`);
  return h(
    "nav",
    { class: "pager", "aria-label": "Pages" },
    button("Previous", page - 1),
    position,
    button("Next", page + 1),
  );
}

/**
 * Return a short table that is neither sortable nor paged.
 * @template Row
 * @param {string} name @param {Column<Row>[]} allColumns @param {Row[]} rows @param {(row: Row) => string} keyOf
 */
export function plainTable(name, allColumns, rows, keyOf) {
  const columns = withoutEmpty(allColumns, rows);
  const headers = columns.map(({ title, numeric }) => h("th", { scope: "col", class: numeric && "numeric" }, title));
  return tableOf(name, headers, columns, rows, keyOf);
}

/** @template Row @param {string} name @param {VNode[]} headers @param {Column<Row>[]} columns @param {Row[]} rows @param {(row: Row) => string} keyOf */
function tableOf(name, headers, columns, rows, keyOf) {
  const cells = (/** @type {Row} */ row) =>
    columns.map(({ title, value, cell = value, numeric }) =>
      h("td", { "data-label": title, class: numeric && "numeric" }, cell(row)),
    );
  const body = rows.map((row) => h("tr", { key: keyOf(row) }, cells(row)));
  const table = h("table", { "aria-label": name }, h("thead", {}, h("tr", {}, headers)), h("tbody", {}, body));
  return h("div", { key: name, class: "table" }, table);
}
