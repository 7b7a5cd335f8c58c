// Starts the page: follows the router's events, and draws the view and the details panel that the URL selects.

import { detailsPanel } from "./details.js";
import { byId, h, render } from "./dom.js";
import { mapView } from "./map.js";
import { data, receive } from "./model.js";
import { networkVerdict, overviewView } from "./overview.js";
import { discardCheck } from "./probe.js";
import { navigate, param, viewHref } from "./route.js";
import { follow } from "./router.js";
import { connectionsView, containersView, namesView, servicesView, sitesView } from "./tables.js";
import { badge, prose } from "./widgets.js";

const OVERVIEW = { name: "", title: "Overview", draw: overviewView };
/** @type {{name: string, title: string, draw: (report: RouterReport) => Content}[]} */
const VIEWS = [
  OVERVIEW,
  { name: "map", title: "Map", draw: mapView },
  { name: "containers", title: "Containers", draw: containersView },
  { name: "services", title: "Services", draw: servicesView },
  { name: "sites", title: "Sites", draw: sitesView },
  { name: "connections", title: "Connections", draw: connectionsView },
  { name: "names", title: "Names", draw: namesView },
];
const search = /** @type {HTMLInputElement} */ (byId("search"));
const panel = byId("details");
let isScheduled = false;
let selection = "";
/** @type {Element | null} The element that gets the focus back when the panel closes. */
let opener = null;

function draw() {
  const { report, failure } = data;
  const view = VIEWS.find(({ name }) => name === param("view")) ?? OVERVIEW;
  const [tone, verdict] = networkVerdict();
  document.title = report ? `weave on ${report.Host}` : "weave";
  document.body.classList.toggle("stale", Boolean(failure));
  if (search.value !== param("q")) search.value = param("q");
  render(byId("host"), report && `on ${report.Host}`);
  render(byId("verdict"), h("a", { href: viewHref("") }, badge(tone, verdict)));
  render(
    byId("failure"),
    Boolean(failure) &&
      byId("login").hidden && [prose(`No updates: ${failure}.`), report && " The data below is stale."],
  );
  render(
    byId("tabs"),
    VIEWS.map((each) => h("a", { href: viewHref(each.name), "aria-current": each === view && "page" }, each.title)),
  );
  panel.hidden = !(report && param("select")); // first, because the map fits the remaining width
  const selected = panel.hidden ? "" : `${param("select")} ${param("to")} ${param("port")}`;
  if (selected !== selection) discardCheck();
  render(byId("view"), report && h("div", { key: view.name }, view.draw(report)));
  render(panel, report && !panel.hidden && detailsPanel(report));
  moveFocus(selected);
}

/** Move the focus into the panel when the selection changes, and back when the panel closes. @param {string} selected */
function moveFocus(selected) {
  if (selected === selection) return;
  if (!selection) opener = document.activeElement;
  selection = selected;
  panel.scrollTop = 0;
  if (selected) panel.focus({ preventScroll: true });
  else if (opener instanceof HTMLElement) opener.focus({ preventScroll: true });
  for (const node of document.querySelectorAll(".node.selected"))
    node.scrollIntoView({ block: "nearest", inline: "nearest" });
}

/** Wrap Tab around in the panel while the panel covers the page. @param {KeyboardEvent} event */
function keepFocusInPanel(event) {
  if (panel.hidden || getComputedStyle(panel).position !== "fixed") return;
  const controls = /** @type {HTMLElement[]} */ ([...panel.querySelectorAll("a[href], button, input")]);
  const index = controls.indexOf(/** @type {HTMLElement} */ (document.activeElement));
  event.preventDefault();
  controls.at(event.shiftKey ? Math.max(index, 0) - 1 : (index + 1) % controls.length)?.focus();
}

/** Draw once for all the events of one frame. A hidden tab does not draw. */
function scheduleDraw() {
  if (isScheduled) return;
  isScheduled = true;
  requestAnimationFrame(() => {
    isScheduled = false;
    draw();
  });
}

/** Move the token of `weave ui` from the URL to the session, so that links do not reveal it. */
function takeToken() {
  const token = param("token");
  if (!token) return false;
  sessionStorage.setItem("token", token);
  navigate({ token: "" });
  return true;
}

function connect() {
  byId("login").hidden = true;
  follow(
    (name, json) => {
      receive(name, json);
      if (name === "report") data.failure = "";
      scheduleDraw();
    },
    (message, needsToken) => {
      data.failure = message;
      byId("login").hidden = !needsToken;
      render(
        byId("login-error"),
        needsToken && sessionStorage.getItem("token") !== null && "The router rejected this token.",
      );
      scheduleDraw();
    },
  );
}

byId("login").onsubmit = (event) => {
  event.preventDefault();
  const text = /** @type {HTMLInputElement} */ (byId("token")).value.trim();
  sessionStorage.setItem("token", /[#&]token=([^&\s]+)/.exec(text)?.[1] ?? text);
  connect();
};
search.oninput = () => navigate({ q: search.value, page: "" });
addEventListener("keydown", (event) => {
  if (event.key === "Escape" && param("select")) navigate({ select: "", to: "" });
  if (event.key === "Tab") keepFocusInPanel(event);
  if (event.key === "/" && !(event.target instanceof HTMLInputElement)) {
    event.preventDefault();
    search.focus();
  }
});
addEventListener("hashchange", draw);
addEventListener("redraw", draw);
addEventListener("hashchange", () => {
  if (takeToken() && !byId("login").hidden) connect();
});
takeToken();
draw();
connect();
