// The map view: workloads and services as boxes, and connections as arrows from clients to server ports.

import { byId, h } from "./dom.js";
import { byName, plural, size } from "./format.js";
import { buildGraph } from "./graph.js";
import { arrange, boxOf, extend, extentOf, fit, pathsOf } from "./layout.js";
import { data, nameOf, parseKey } from "./model.js";
import { href, navigate, param, redraw, unfolded } from "./route.js";
import { arcOf, MIN_COLUMNS_WIDTH, stack } from "./stack.js";
import { deniedToggle, flowGaps, hint, link, prose, section } from "./widgets.js";

const MAX_IDLE = 60;
/** The height of the page's header and the toolbar above the map, and of one row of idle workloads below it. */
const SURROUNDING_HEIGHT = 290;
const INTERNAL = "Within the workload";
/** The fonts, the padding and the button of a box are those of page.css. */
const [TITLE_FONT, NOTE_FONT] = ["600 13px system-ui, sans-serif", "11.5px system-ui, sans-serif"];
const [PADDING, BUTTON_WIDTH] = [22, 16];
const textContext = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));
/** @type {Layout | null} */
let layout = null;
/** The filter for which the layout was computed. Only the user's actions rearrange the map, never an update. */
let layoutFilter = "";

function rearrange() {
  layout = null;
  redraw();
}

/** @param {RouterReport} report */
export function mapView(report) {
  if (!data.flows) return hint("Collecting the connections of all hosts…");
  const available = byId("tabs").clientWidth - 2;
  const isNarrow = available < MIN_COLUMNS_WIDTH;
  const filter = JSON.stringify([param("q"), param("denied"), unfolded(), isNarrow]);
  const before = filter === layoutFilter ? layout : null;
  const { graph, omitted, idle } = buildGraph(report, (key) => before?.slots.has(key) ?? false);
  layoutFilter = filter;
  layout = null;
  if (graph.nodes.size && isNarrow) {
    layout = stack(graph, available, before);
  } else if (graph.nodes.size) {
    const isMostlyKnown = before && [...graph.nodes.keys()].some((key) => before.slots.has(key));
    layout = isMostlyKnown ? extend(graph, before) : arrange(graph, available, widthOf);
  }
  const chips = byName(idle, nameOf)
    .slice(0, MAX_IDLE)
    .map((key) => h("li", { key }, link(key)));
  return [
    h(
      "div",
      { class: "toolbar" },
      legend(),
      deniedToggle(),
      h("button", { type: "button", onclick: rearrange }, "Rearrange"),
    ),
    omitted > 0 &&
      h(
        "p",
        { class: "gaps" },
        `${plural(omitted, "less busy connection")} did not fit on the map. Search for a workload to see all of its connections.`,
      ),
    // A host can stop reporting at any time. Its note floats over the map, so that the boxes do not jump.
    h(
      "div",
      { key: "drawing", class: "drawing" },
      layout ? drawing(graph, layout) : h("div", { key: "empty", class: "empty" }, emptyText()),
      flowGaps(),
    ),
    chips.length > 0 &&
      section(
        "Workloads without connections",
        h("ul", { class: "chips" }, chips, idle.length > MAX_IDLE && h("li", {}, `and ${idle.length - MAX_IDLE} more`)),
      ),
  ];
}

/** Return the width of a box that shortens neither its title nor its note. @param {MapNode} node */
function widthOf({ title, note, fold }) {
  const noteWidth = textWidth(note, NOTE_FONT) + (fold ? BUTTON_WIDTH : 0);
  return PADDING + Math.max(textWidth(title, TITLE_FONT), noteWidth);
}

/** @param {string} text @param {string} font */
function textWidth(text, font) {
  textContext.font = font;
  return Math.ceil(textContext.measureText(text).width);
}

function emptyText() {
  if (param("q") || param("denied")) return "No connection of the last 5 minutes matches the filter.";
  return prose("No connections in the last 5 minutes. For a lab with traffic, run `weave lab up --example`.");
}

function legend() {
  const entry = (/** @type {string} */ kind, /** @type {string} */ text) =>
    h("span", {}, h("i", { class: kind }), text);
  return h(
    "p",
    { class: "hint legend" },
    entry("", "Traffic in the last 5 minutes"),
    entry("denied", "Denied by policy"),
    entry("idle", "No traffic"),
    h("span", {}, `↻ ${INTERNAL}`),
  );
}

/** @param {Graph} graph @param {Layout} placed */
function drawing(graph, placed) {
  const { width, height } = extentOf(placed);
  const [selected, server] = [param("select"), param("to")];
  const isNear = (/** @type {MapEdge} */ { from, to }) =>
    server ? from === selected && to === server : from === selected || to === selected;
  const near = new Set(graph.edges.filter(isNear).flatMap(({ from, to }) => [from, to]));
  const busiest = Math.max(1, ...graph.edges.map((edge) => edge.bytes));
  const edges = graph.edges.map((edge) => {
    const { line, arrow } = (placed.isStacked ? arcOf : pathsOf)(placed, graph, edge);
    const classes = [
      "edge",
      edge.denied && "denied",
      edge.idle && "idle",
      near.size && (isNear(edge) ? "near" : "far"),
    ];
    // A service or an external IP is not a client, so its edges open its own details.
    const target = /^(service|vip):/.test(edge.from)
      ? { select: edge.from, to: "", port: "" }
      : { select: edge.from, to: edge.to, port: edge.port.split(" ")[0] ?? "" };
    return h(
      "g",
      { key: edge.key, class: classes.filter(Boolean).join(" "), onclick: () => location.assign(href(target)) },
      h(
        "title",
        {},
        `${nameOf(edge.from)} → ${nameOf(edge.to)}, ${edge.port}${edge.bytes ? `, ${size(edge.bytes)}` : ""}`,
      ),
      h("path", { class: "target", d: line }),
      h("path", {
        class: "line",
        d: line,
        "stroke-width": edge.denied ? 2 : Math.round(3 + 8 * Math.sqrt(edge.bytes / busiest)) / 2,
      }),
      h("path", { class: "arrow", d: arrow }),
    );
  });
  const position = (/** @type {MapNode} */ { key }) => boxOf(placed, key).column * 1e6 + boxOf(placed, key).top;
  const nodes = [...graph.nodes.values()].sort((a, b) => position(a) - position(b));
  const boxes = nodes.map((node) => box(node, graph, placed, near.size > 0 && !near.has(node.key)));
  // The details panel takes its width from the view.
  const frame = { width: byId("view").clientWidth - 2, height: innerHeight - SURROUNDING_HEIGHT };
  const { zoom, left, top } = fit(placed, frame);
  const canvas = h(
    "div",
    {
      class: "canvas",
      style: `width:${width}px;height:${height}px;zoom:${zoom};margin:${top}px 0 ${top}px ${left}px`,
    },
    h("svg", { width, height, "aria-hidden": "true" }, edges),
    h("ul", {}, boxes),
  );
  return h("div", { key: "map", id: "map", role: "group", "aria-label": "Map of workloads" }, canvas);
}

/** @param {MapNode} node @param {Graph} graph @param {Layout} placed @param {boolean} isFar */
function box(node, graph, placed, isFar) {
  const { left, top, width, height } = boxOf(placed, node.key);
  const isSelected = [param("select"), param("to")].includes(node.key);
  const classes = ["node", `is-${parseKey(node.key)[0]}`, node.tone, isSelected && "selected", isFar && "far"];
  const servers = graph.edges.filter(({ from }) => from === node.key).map(({ to, port }) => `${nameOf(to)} ${port}`);
  const description = `${node.title}, ${node.note}${servers.length ? `. Connects to ${servers.join(", ")}` : ""}`;
  // The end of a name is the part that differs, so the project or namespace is shortened first.
  const slash = node.title.lastIndexOf("/") + 1;
  const title = h(
    "b",
    {},
    slash > 0 && h("span", { class: "project" }, node.title.slice(0, slash)),
    h("span", {}, node.title.slice(slash)),
  );
  return h(
    "li",
    {
      key: node.key,
      "data-key": node.key,
      class: classes.filter(Boolean).join(" "),
      style: `left:${left}px;top:${top}px;width:${width}px;height:${height}px`,
    },
    h(
      "a",
      { href: href({ select: node.key, to: "" }), title: node.title, "aria-label": description },
      title,
      h("small", {}, node.note),
    ),
    node.fold && foldButton(node),
    node.ports.map((port) =>
      h(
        "span",
        { class: port.endsWith(" denied") ? "port denied" : "port" },
        node.internal.includes(port) && h("i", { title: INTERNAL }, "↻"),
        port,
      ),
    ),
  );
}

/** @param {MapNode} node */
function foldButton({ key, fold }) {
  const isOpen = key !== fold;
  const onclick = () => {
    navigate({ open: isOpen ? unfolded().filter((each) => each !== fold) : [...unfolded(), fold] });
    // The button has gone with its box. Move the focus to the button that reverses the action.
    const buttons = /** @type {NodeListOf<HTMLElement>} */ (document.querySelectorAll("#map button"));
    [...buttons].find((button) => button.dataset.fold === fold)?.focus();
  };
  const label = `${isOpen ? "Fold" : "Unfold"} ${nameOf(fold)}`;
  return h(
    "button",
    { type: "button", title: label, "aria-label": label, "data-fold": fold, onclick },
    isOpen ? "−" : "+",
  );
}
