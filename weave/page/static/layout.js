// Places the map's nodes in columns, from clients on the left to servers on the right, and routes the edges.
//
// Each column holds slots that do not overlap: a box for each node, and a lane for the edges that pass the column on
// the path to one server port. Edges curve only in the gaps between columns, so no edge crosses a box. Port labels are
// rows of the server's box, so no labels overlap. An update keeps every slot that still fits.

export const HEADER = 50;
export const PORT_ROW = 22;
const LANE = 4;
/** The vertical distance between boxes leaves room for one more port row. */
const BOX_GAP = 30;
const MIN_GAP = 6;
const [MIN_WIDTH, MAX_WIDTH] = [146, 420];
const [MIN_COLUMN_GAP, MAX_COLUMN_GAP] = [34, 130];
const MARGIN = 28;
const U_TURN = 20;
/** A small map grows. A map that is too wide shrinks, but only while its text stays legible; a wider map scrolls. */
const [MIN_ZOOM, SCROLLING_ZOOM, MAX_ZOOM] = [0.7, 0.85, 1.5];
/** A map is small if it needs less than this share of the available width. */
const SMALL_SHARE = 0.8;
const SWEEPS = 12;

/** @param {MapNode} node */
export function heightOf(node) {
  return HEADER + node.ports.length * PORT_ROW + (node.ports.length ? 4 : 0);
}

/** Return the heights within their boxes at which an edge leaves the client and enters the server. @param {Graph} graph @param {MapEdge} edge */
function anchorsOf({ nodes }, { from, to, port }) {
  const exit = nodes.get(from)?.ports.length ? HEADER + PORT_ROW / 2 : HEADER / 2;
  return { exit, entry: HEADER + ((nodes.get(to)?.ports.indexOf(port) ?? 0) + 0.5) * PORT_ROW };
}

/** Assign each node to a column, to the right of its clients where cycles allow. @param {Graph} graph */
export function assignColumns({ nodes, edges }) {
  const servers = new Map([...nodes.keys()].map((key) => [key, /** @type {string[]} */ ([])]));
  for (const { from, to } of edges) servers.get(from)?.push(to);
  const hasClient = new Set([...servers.values()].flat());
  /** @type {string[]} Reverse post-order: only the edges that close a cycle point backwards. */
  const order = [];
  const visited = new Set();
  const visit = (/** @type {string} */ key) => {
    if (visited.has(key)) return;
    visited.add(key);
    for (const server of servers.get(key) ?? []) visit(server);
    order.unshift(key);
  };
  for (const key of nodes.keys()) if (!hasClient.has(key)) visit(key);
  for (const key of nodes.keys()) visit(key);
  const columns = new Map(order.map((key) => [key, 0]));
  const later = (/** @type {string} */ key) =>
    (servers.get(key) ?? []).filter((server) => order.indexOf(server) > order.indexOf(key));
  const columnOf = (/** @type {string} */ key) => columns.get(key) ?? 0;
  for (const key of order)
    for (const server of later(key)) columns.set(server, Math.max(columnOf(server), columnOf(key) + 1));
  // Shorten the edges: move each client next to its nearest server. A leaf with only one client follows that client.
  const isLeaf = (/** @type {string} */ key) =>
    !later(key).length && new Set(edges.filter(({ to }) => to === key).map(({ from }) => from)).size === 1;
  for (const key of order.toReversed()) {
    const fixed = later(key).filter((server) => !isLeaf(server));
    if (fixed.length) columns.set(key, Math.min(...fixed.map(columnOf)) - 1);
    for (const leaf of later(key).filter(isLeaf)) columns.set(leaf, columnOf(key) + 1);
  }
  return columns;
}

/** Return the lanes of an edge in the order of travel. @param {MapEdge} edge @param {number} from @param {number} to */
function lanesOf(edge, from, to) {
  const isForward = from < to;
  return Array.from({ length: isForward ? to - from - 1 : from - to + 1 }, (_, step) => {
    const column = isForward ? from + 1 + step : from - step;
    return { column, key: `lane ${column} ${isForward} ${edge.port} ${edge.to}` };
  });
}

/** Return unplaced slots for all nodes and lanes, and each slot's neighbours. @param {Graph} graph @param {Map<string, number>} columns */
function createSlots(graph, columns) {
  const { nodes, edges } = graph;
  /** @type {Map<string, Slot>} */
  const slots = new Map();
  for (const [key, node] of nodes) slots.set(key, { column: columns.get(key) ?? 0, top: 0, height: heightOf(node) });
  /** @type {Map<Slot, Neighbour[]>} */
  const neighbours = new Map();
  for (const edge of edges) {
    const lanes = lanesOf(edge, columns.get(edge.from) ?? 0, columns.get(edge.to) ?? 0);
    for (const { key, column } of lanes) if (!slots.has(key)) slots.set(key, { column, top: 0, height: LANE });
    const chain = [edge.from, ...lanes.map(({ key }) => key), edge.to].map(
      (key) => /** @type {Slot} */ (slots.get(key)),
    );
    const { exit, entry } = anchorsOf(graph, edge);
    const anchors = [exit, ...lanes.map(() => LANE / 2), entry];
    chain.forEach((slot, index) => {
      const adjacent = [index - 1, index + 1].flatMap((other) =>
        chain[other] ? { slot: chain[other], offset: (anchors[other] ?? 0) - (anchors[index] ?? 0) } : [],
      );
      if (!neighbours.get(slot)?.push(...adjacent)) neighbours.set(slot, adjacent);
    });
  }
  return { slots, neighbours };
}

/** Return the top at which a slot's edges are level, on average. @param {Slot} slot @param {Neighbour[]} neighbours */
function idealTop(slot, neighbours) {
  if (!neighbours.length) return slot.top;
  return neighbours.reduce((sum, other) => sum + other.slot.top + other.offset, 0) / neighbours.length;
}

/**
 * Sort the slots of a column by their ideal tops (the barycentre heuristic). Then move the slots as close to those tops
 * as their heights allow, by merging adjacent runs that would overlap.
 * @param {{slot: Slot, ideal: number}[]} column
 */
function pack(column) {
  column.sort((a, b) => a.ideal + a.slot.height / 2 - (b.ideal + b.slot.height / 2));
  /** @type {{sum: number, slots: Slot[]}[]} */
  const runs = [];
  let offset = 0;
  for (const { slot, ideal } of column) {
    let run = { sum: ideal - offset, slots: [slot] };
    slot.top = offset;
    offset += slot.height + (slot.height === LANE ? 2 * MIN_GAP : BOX_GAP);
    for (
      let last = runs.at(-1);
      last && last.sum / last.slots.length > run.sum / run.slots.length;
      last = runs.at(-1)
    ) {
      run = { sum: last.sum + run.sum, slots: [...last.slots, ...run.slots] };
      runs.pop();
    }
    runs.push(run);
  }
  for (const { sum, slots } of runs) for (const slot of slots) slot.top += Math.round(sum / slots.length);
}

/**
 * Lay out a graph from scratch. Each column is as wide as its longest text.
 * @param {Graph} graph @param {number} available The width in pixels. @param {(node: MapNode) => number} widthOf
 * @returns {Layout}
 */
export function arrange(graph, available, widthOf) {
  const columns = assignColumns(graph);
  const { slots, neighbours } = createSlots(graph, columns);
  const count = Math.max(0, ...columns.values()) + 1;
  const linked = [...neighbours.keys()];
  const byColumn = Array.from({ length: count }, (_, index) =>
    [...slots.values()].filter((slot) => slot.column === index && neighbours.has(slot)),
  );
  for (const column of byColumn) pack(column.map((slot) => ({ slot, ideal: -slot.height / 2 })));
  for (let sweep = 0; sweep < SWEEPS; sweep++) {
    // The last sweep runs from right to left and follows only the servers, which straightens chains and lanes.
    const isLast = sweep === SWEEPS - 1;
    const guides = (/** @type {Slot} */ slot) =>
      (neighbours.get(slot) ?? []).filter((other) => !isLast || other.slot.column > slot.column);
    for (const column of sweep % 2 ? byColumn.toReversed() : byColumn) {
      pack(column.map((slot) => ({ slot, ideal: idealTop(slot, guides(slot)) })));
    }
  }
  const highest = Math.min(...linked.map((slot) => slot.top));
  for (const slot of linked) slot.top += MARGIN - highest;
  placeInFreeSpace(slots, new Set(linked), neighbours);
  const widths = byColumn.map((_, index) => {
    const nodes = [...graph.nodes.values()].filter(({ key }) => columns.get(key) === index);
    return Math.min(MAX_WIDTH, Math.max(MIN_WIDTH, ...nodes.map(widthOf)));
  });
  const steepness = byColumn
    .slice(1)
    .map((column) =>
      Math.max(
        0,
        ...column.flatMap((slot) =>
          (neighbours.get(slot) ?? [])
            .filter((other) => other.slot.column < slot.column)
            .map((other) => Math.abs(other.slot.top + other.offset - slot.top)),
        ),
      ),
    );
  const lefts = spreadColumns(steepness, widths, available);
  const layout = { lefts, widths, slots, isStacked: false };
  return { ...layout, arrangedSize: extentOf(layout) };
}

/**
 * Return the zoom that fits a map into a frame, and the margins that centre it there. Both follow from the arranged
 * size, so that an update moves no box. Only a small map is fitted again, when it gains a column.
 * @param {Layout} layout @param {Size} frame
 */
export function fit(layout, frame) {
  if (!layout.arrangedSize) return { zoom: 1, left: 0, top: 0 };
  const { width: arrangedWidth, height } = layout.arrangedSize;
  const isSmall = arrangedWidth < SMALL_SHARE * frame.width;
  const width = isSmall ? Math.max(arrangedWidth, extentOf(layout).width) : arrangedWidth;
  const zoomForHeight = Math.max(1, frame.height / height); // a tall map scrolls with the page
  const fitting = Math.min(MAX_ZOOM, zoomForHeight, (frame.width - 1) / width);
  const zoom = fitting < MIN_ZOOM ? SCROLLING_ZOOM : fitting;
  const margin = (/** @type {number} */ space, /** @type {number} */ size) =>
    Math.max(0, Math.floor((space / zoom - size) / 2));
  return { zoom, left: margin(frame.width, width), top: margin(frame.height, height) };
}

/**
 * Return the left edge of each column. Gaps with steep edges get more of the spare width.
 * @param {number[]} steepness The largest height that an edge climbs in each gap.
 * @param {number[]} widths @param {number} available
 */
function spreadColumns(steepness, widths, available) {
  const occupied = widths.reduce((sum, width) => sum + width, 2 * MARGIN + steepness.length * MIN_COLUMN_GAP);
  const spare = Math.max(0, available - occupied);
  const total = steepness.reduce((sum, height) => sum + height + HEADER / 2, 0);
  let left = MARGIN;
  return [
    left,
    ...steepness.map((height, index) => {
      const gap = MIN_COLUMN_GAP + Math.max((spare * (height + HEADER / 2)) / total, spare ? 0 : height / 5);
      left += (widths[index] ?? 0) + Math.floor(Math.min(MAX_COLUMN_GAP, gap));
      return left;
    }),
  ];
}

/** Lay out a changed graph. Slots keep their places, and new slots take free space. @param {Graph} graph @param {Layout} before @returns {Layout} */
export function extend(graph, before) {
  const columns = new Map();
  for (const key of graph.nodes.keys()) if (before.slots.has(key)) columns.set(key, before.slots.get(key)?.column);
  for (const [key, fallback] of columns.size < graph.nodes.size ? assignColumns(graph) : []) {
    if (columns.has(key)) continue;
    const clients = graph.edges
      .filter(({ from, to }) => to === key && columns.has(from))
      .map(({ from }) => columns.get(from) + 1);
    const servers = graph.edges
      .filter(({ from, to }) => from === key && columns.has(to))
      .map(({ to }) => columns.get(to) - 1);
    const beforeServers = servers.length ? Math.max(0, Math.min(...servers)) : fallback;
    columns.set(key, clients.length ? Math.max(...clients) : beforeServers);
  }
  const { slots, neighbours } = createSlots(graph, columns);
  /** @type {Set<Slot>} */
  const placed = new Set();
  const hasGrown = (/** @type {[string, Slot]} */ [key, slot]) =>
    Number(slot.height > (before.slots.get(key)?.height ?? 0));
  // Boxes come before lanes: when a box grows, the lanes below it move down.
  const order = (/** @type {[string, Slot]} */ entry) => (entry[1].height === LANE ? 2 : hasGrown(entry));
  for (const [key, slot] of [...slots].sort((a, b) => order(a) - order(b))) {
    slot.top = before.slots.get(key)?.top ?? 0;
    if (slot.top && isFree(slot, slot.top, placed, MIN_GAP)) placed.add(slot);
  }
  placeInFreeSpace(slots, placed, neighbours);
  return { ...before, slots };
}

/** @param {Slot} slot @param {number} top @param {Iterable<Slot>} others @param {number} gap */
function isFree(slot, top, others, gap) {
  for (const other of others) {
    const overlaps = top < other.top + other.height + gap && other.top < top + slot.height + gap;
    if (overlaps && other.column === slot.column) return false;
  }
  return true;
}

/** Put each unplaced slot into the free space nearest to its neighbours. @param {Map<string, Slot>} slots @param {Set<Slot>} placed @param {Map<Slot, Neighbour[]>} neighbours */
function placeInFreeSpace(slots, placed, neighbours) {
  for (const slot of slots.values()) {
    if (placed.has(slot)) continue;
    const known = (neighbours.get(slot) ?? []).filter((other) => placed.has(other.slot));
    const ideal = Math.round(idealTop(slot, known));
    const column = [...placed].filter((other) => other.column === slot.column);
    const gap = slot.height === LANE ? MIN_GAP : BOX_GAP;
    const candidates = [
      ideal,
      MARGIN,
      ...column.flatMap(({ top, height }) => [top + height + gap, top - slot.height - gap]),
    ];
    candidates.sort((a, b) => Math.abs(a - ideal) - Math.abs(b - ideal));
    slot.top = candidates.find((top) => top >= MARGIN && isFree(slot, top, column, gap)) ?? MARGIN;
    placed.add(slot);
  }
}

/** Return the rectangle of a node's box. @param {Layout} layout @param {string} key */
export function boxOf({ slots, lefts, widths }, key) {
  const { column, top, height } = /** @type {Slot} */ (slots.get(key));
  // An update can add columns to the right of the arranged columns.
  const width = widths[column] ?? Math.max(...widths);
  const left = lefts[column] ?? (lefts.at(-1) ?? 0) + (column - lefts.length + 1) * (width + 2 * MIN_COLUMN_GAP);
  return { column, top, height, width, left, right: left + width };
}

/** Return the size of the whole map. @param {Layout} layout */
export function extentOf(layout) {
  const boxes = [...layout.slots.keys()].map((key) => boxOf(layout, key));
  const margin = layout.isStacked ? MIN_GAP : MARGIN;
  return {
    width: Math.max(...boxes.map((box) => box.right)) + margin,
    height: Math.max(...boxes.map((box) => box.top + box.height)) + margin,
  };
}

/** Return the SVG paths of an edge's line and arrowhead. @param {Layout} layout @param {Graph} graph @param {MapEdge} edge */
export function pathsOf(layout, graph, edge) {
  const [client, server] = [boxOf(layout, edge.from), boxOf(layout, edge.to)];
  const isForward = client.column < server.column;
  const { exit, entry } = anchorsOf(graph, edge);
  let [x, y, direction] = [client.right, client.top + exit, 1];
  let line = `M${x} ${y}`;
  const curveTo = (/** @type {number} */ nextX, /** @type {number} */ nextY, /** @type {number} */ nextDirection) => {
    const reach = direction === nextDirection ? Math.abs(nextX - x) / 2 : U_TURN;
    line += `C${x + direction * reach} ${y} ${nextX - nextDirection * reach} ${nextY} ${nextX} ${nextY}`;
    [x, y, direction] = [nextX, nextY, nextDirection];
  };
  for (const { key } of lanesOf(edge, client.column, server.column)) {
    const lane = boxOf(layout, key);
    curveTo(isForward ? lane.left : lane.right, lane.top + LANE / 2, isForward ? 1 : -1);
    x = isForward ? lane.right : lane.left;
    line += `H${x}`;
  }
  curveTo(server.left - 9, server.top + entry, 1);
  return { line, arrow: arrowhead(x, y) };
}

/** Return the SVG path of an arrowhead that points to the right. @param {number} x @param {number} y */
export function arrowhead(x, y) {
  return `M${x - 1} ${y - 5.5}l9 5.5l-9 5.5z`;
}
