// The map on a narrow screen: one column of boxes, clients above their servers, with the edges as arcs on the left.

import { arrowhead, assignColumns, boxOf, HEADER, heightOf, PORT_ROW } from "./layout.js";

/** Below this width in pixels, the boxes are stacked. */
export const MIN_COLUMNS_WIDTH = 600;
const GAP = 6;
const GUTTER = 84;
const MIN_REACH = 14;
/** An arc that spans this height reaches half-way across the gutter. */
const HALF_REACH_SPAN = 150;

/**
 * Lay out a graph in one column. The boxes of `before` keep their order.
 * @param {Graph} graph @param {number} available The width in pixels. @param {Layout | null} before
 * @returns {Layout}
 */
export function stack(graph, available, before) {
  const columns = assignColumns(graph);
  const sorted = [...graph.nodes.keys()].sort((a, b) => (columns.get(a) ?? 0) - (columns.get(b) ?? 0));
  /** @type {Map<string, Slot>} */
  const slots = new Map();
  let top = GAP;
  for (const key of new Set([...(before?.slots.keys() ?? []), ...sorted])) {
    const node = graph.nodes.get(key);
    if (!node) continue;
    const height = heightOf(node);
    slots.set(key, { column: 0, top, height });
    top += height + GAP;
  }
  return { lefts: [GUTTER], widths: [available - GUTTER - GAP], slots, isStacked: true };
}

/** Return the SVG paths of an edge's arc and arrowhead. @param {Layout} layout @param {Graph} graph @param {MapEdge} edge */
export function arcOf(layout, graph, { from, to, port }) {
  const exit = boxOf(layout, from).top + HEADER / 2;
  const row = graph.nodes.get(to)?.ports.indexOf(port) ?? 0;
  const entry = boxOf(layout, to).top + HEADER + (row + 0.5) * PORT_ROW;
  const span = Math.abs(entry - exit);
  const end = GUTTER - 9;
  const turn = end - MIN_REACH - (GUTTER * span) / (span + HALF_REACH_SPAN);
  return { line: `M${GUTTER} ${exit}C${turn} ${exit} ${turn} ${entry} ${end} ${entry}`, arrow: arrowhead(end, entry) };
}
