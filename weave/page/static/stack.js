// The map on a narrow screen: one column of boxes, clients above their servers, with the edges as arcs on the left.

import { arrowhead, assignColumns, boxOf, HEADER, heightOf, PORT_ROW } from "./layout.js";

/** Below this width in pixels, the boxes are stacked. */
export const MIN_COLUMNS_WIDTH = 600;
const GAP = 6;
const GUTTER = 84;
/** The vertical lines of the edges lie between these positions, at most `TRACK_GAP` from each other. */
const [OUTERMOST, INNERMOST, TRACK_GAP] = [4, GUTTER - 22, 12];
const CORNER = 8;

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
  const layout = { lefts: [GUTTER], widths: [available - GUTTER - GAP], slots, isStacked: true };
  return { ...layout, trackLefts: assignTracks(layout, graph) };
}

/** Return the heights at which an edge leaves the client and enters the server. @param {Layout} layout @param {Graph} graph @param {MapEdge} edge */
function heightsOf(layout, graph, { from, to, port }) {
  const row = graph.nodes.get(to)?.ports.indexOf(port) ?? 0;
  return { exit: boxOf(layout, from).top + HEADER / 2, entry: boxOf(layout, to).top + HEADER + (row + 0.5) * PORT_ROW };
}

/** Give the edges that pass the same height different tracks, the shorter edges nearer to the boxes. @param {Layout} layout @param {Graph} graph */
function assignTracks(layout, graph) {
  const spans = graph.edges.map((edge) => {
    const { exit, entry } = heightsOf(layout, graph, edge);
    return { key: edge.key, top: Math.min(exit, entry), bottom: Math.max(exit, entry), track: -1 };
  });
  spans.sort((a, b) => a.bottom - a.top - (b.bottom - b.top));
  for (const span of spans) {
    const taken = new Set(
      spans.filter(({ top, bottom }) => top <= span.bottom && span.top <= bottom).map(({ track }) => track),
    );
    while (taken.has(span.track)) span.track++;
  }
  const gap = Math.min(TRACK_GAP, (INNERMOST - OUTERMOST) / Math.max(1, ...spans.map(({ track }) => track)));
  return new Map(spans.map(({ key, track }) => [key, INNERMOST - track * gap]));
}

/** Return the SVG paths of an edge's arc and arrowhead. @param {Layout} layout @param {Graph} graph @param {MapEdge} edge */
export function arcOf(layout, graph, edge) {
  const { exit, entry } = heightsOf(layout, graph, edge);
  const [x, end] = [layout.trackLefts?.get(edge.key) ?? INNERMOST, GUTTER - 9];
  const bend = CORNER * Math.sign(entry - exit);
  const line = [
    `M${GUTTER} ${exit}H${x + CORNER}`,
    `C${x} ${exit} ${x} ${exit} ${x} ${exit + bend}`,
    `V${entry - bend}`,
    `C${x} ${entry} ${x} ${entry} ${x + CORNER} ${entry}H${end}`,
  ];
  return { line: line.join(""), arrow: arrowhead(end, entry) };
}
