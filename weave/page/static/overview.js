// The overview: the verdict, the findings with their fixes, denied connections, and one card for each host.

import { h } from "./dom.js";
import { byName, moment, number, plural } from "./format.js";
import { connections, currentCheck, data, hostState, hosts, serviceState, summarise, textOf } from "./model.js";
import { href, param, searched, viewHref } from "./route.js";
import { plainTable } from "./table.js";
import { containersView } from "./tables.js";
import { badge, finding, hint, pairLink, rootCauses, section } from "./widgets.js";

const MAX_DENIALS = 4;
const MAX_FINDINGS = 50;

/** Return the state of the network as a tone, a few words and an explanation. @returns {[Tone, string, string]} */
export function networkVerdict() {
  if (data.failure) return ["bad", "Disconnected", ""];
  if (!data.report) return ["quiet", "Connecting…", ""];
  const { Verdict, Findings = [], Summary = "", Error: error } = currentCheck();
  const down = data.report.Unreachable;
  const who = down.length === 1 ? `Host ${down[0]} is` : `${down.length} hosts are`;
  const outage = down.length ? `${who} not reachable from ${data.report.Host}.` : "";
  if (error) return ["warn", "Check failed", error];
  if (!Verdict) return ["quiet", "Checking all hosts…", outage];
  if (Verdict.State === "ok") return ["ok", "Healthy", `Checked ${Summary}. ${outage}`.trim()];
  const count = rootCauses(Findings).filter((found) => found.State === Verdict.State).length;
  if (Verdict.State === "broken") return ["bad", plural(count, "problem"), outage];
  return count ? ["warn", plural(count, "warning"), outage] : ["warn", "Check incomplete", Verdict.Text];
}

/** @param {RouterReport} report */
export function overviewView(report) {
  const [tone, title, explanation] = networkVerdict();
  const denied = connections().filter((row) => row.denied);
  const denials = summarise(denied, (end) => end.group);
  // The list of denied connections replaces the check's note about them.
  const all = currentCheck().Findings ?? [];
  const findings = rootCauses(all).filter((found) => !(found.Subject === "policy" && found.State === "note"));
  const cards = findings.slice(0, MAX_FINDINGS).map((found) => finding(found, all));
  const hasContainers = Boolean(param("q")) && searched(data.containers, textOf).length > 0;
  const heading = title === "Healthy" ? "The network is healthy" : title;
  return [
    h(
      "section",
      { key: "verdict", class: `verdict ${tone}`, "aria-label": "Verdict" },
      h("div", { class: "headline" }, h("h2", {}, heading), explanation && h("p", {}, explanation)),
      findings.length > 0 && h("ul", { class: "findings" }, cards),
      findings.length > MAX_FINDINGS && hint(`To list all ${findings.length} findings, run weave check.`),
    ),
    denials.length > 0 && deniedSection(denials),
    totals(report, denied.length),
    hasContainers && section("Containers", containersView(report)),
    hostsSection(report, hasContainers),
    report.Ranges.length > 0 && rangesSection(report),
  ];
}

/** @param {Summary[]} denials */
function deniedSection(denials) {
  const item = (/** @type {Summary} */ denial) =>
    h(
      "li",
      {},
      h("p", { class: "cause" }, badge("bad", "Denied"), " ", pairLink(denial), ` on ${denial.first.port}`),
      hint(
        plural(denial.count, "attempt"),
        ", denied by ",
        denial.first.policy ? `policy ${denial.first.policy}` : "network policy",
      ),
    );
  const shown = byName(denials, ({ from, to, first }) => `${from} ${to} ${first.port}`).slice(0, MAX_DENIALS);
  const all = h("a", { href: viewHref("connections", { denied: "1" }) }, "Show all denied connections");
  const list = h("ul", { class: "denials" }, shown.map(item));
  return section("Denied in the last 5 minutes", list, denials.length > MAX_DENIALS && hint(all));
}

/** @param {RouterReport} report @param {number} denials */
function totals(report, denials) {
  const states = hosts()
    .map(hostState)
    .filter(([tone]) => tone !== "quiet");
  const down = states.filter(([tone]) => tone === "bad").length;
  const count = (/** @type {Tone} */ tone) =>
    report.Services.filter((service) => serviceState(service)[0] === tone).length;
  // The check decides what is a fault. It accepts a drained host, and a service that is starting.
  const downTone = currentCheck().Verdict?.State === "ok" ? "quiet" : "bad";
  const serviceNote = [
    count("bad") > 0 && badge(downTone, `${count("bad")} down`),
    count("warn") > 0 && badge("warn", `${count("warn")} degraded`),
  ].find(Boolean);
  const tile = (
    /** @type {string} */ view,
    /** @type {string} */ label,
    /** @type {number} */ count,
    /** @type {Content} */ note,
  ) =>
    h(
      view ? "a" : "div",
      { class: "tile", href: view ? viewHref(view) : undefined },
      h("span", {}, label),
      h("b", {}, number(count)),
      h("small", {}, note),
    );
  return h(
    "div",
    { key: "totals", class: "tiles" },
    tile("", "Hosts", states.length, down ? badge(downTone, `${down} down`) : "all up"),
    tile("containers", "Containers", report.ContainersInAll, `in ${plural(data.workloads.size, "workload")}`),
    tile("services", "Services", report.Services.length, serviceNote ?? (report.Services.length > 0 && "all up")),
    tile(
      "map",
      "Connections",
      connections().length,
      denials ? badge("bad", `${denials} denied`) : "in the last 5 minutes",
    ),
  );
}

/** @param {RouterReport} report @param {boolean} hasOtherMatches */
function hostsSection(report, hasOtherMatches) {
  const order = (/** @type {Host} */ host) => `${hostState(host)[0] === "bad" ? "a" : "b"} ${host.Name}`;
  const shown = byName(
    searched(hosts(), (host) => `${host.Name} ${host.Address} ${host.Path}`),
    order,
  );
  const cards = shown.map((host) => hostCard(host, report));
  if (cards.length) return section("Hosts", h("ul", { class: "hosts" }, cards));
  return !hasOtherMatches && hint("No host or container matches the search.");
}

/** Describe the link from the local host to a host. @param {Host} host */
export function linkText(host) {
  if (host.State === "this host") return "This host";
  if (host.State === "no path") return "Router is reachable";
  const since = data.report?.DownSince[host.Name];
  if (!host.Path) return `Router is not reachable${typeof since === "number" ? ` since ${moment(since)}` : ""}`;
  // A link without a loss measurement has no probes of its own, so the router reports the control connection's RTT.
  const label = host.LossPercent === null ? "control connection RTT" : "RTT";
  const rtt = host.RTTms === null ? "" : `${label} ${Number(host.RTTms.toPrecision(2))}\u00a0ms`;
  const loss = host.LossPercent ? `${host.LossPercent}% loss` : "";
  return [host.Encrypted ? "Encrypted" : "Not encrypted", host.Path, rtt, loss].filter(Boolean).join(" · ");
}

/** @param {Host} host @param {RouterReport} report */
function hostCard(host, report) {
  const [tone, state] = hostState(host);
  const vips = report.Outside.filter((vip) => vip.Holder === host.Name).map((vip) => vip.Address);
  const containers = `${plural(host.Containers, "container")}${host.State === "unreachable" ? " (last known)" : ""}`;
  const card = h(
    "a",
    { class: `host ${tone}`, href: href({ select: `host:${host.Name}`, to: "" }) },
    h("span", { class: "name" }, h("b", {}, host.Name), h("small", {}, host.Address), badge(tone, state)),
    h("span", { class: "hint" }, linkText(host)),
    h("span", {}, containers, vips.length > 0 && ` · ${vips.length === 1 ? `VIP ${vips[0]}` : `${vips.length} VIPs`}`),
  );
  return h("li", { key: host.Name }, card);
}

/** @param {RouterReport} report */
function rangesSection(report) {
  const rows = report.Ranges.flatMap(({ Range, Owners }) => Owners.map((owner) => ({ Range, ...owner })));
  /** @type {Column<RangeOwner & {Range: string}>[]} */
  const columns = [
    { title: "Range", value: (row) => row.Range },
    {
      title: "Host",
      value: (row) => row.Host,
      cell: (row) => [row.Host, !row.Reachable && [" ", badge("bad", "Down")]],
    },
    {
      title: "Addresses",
      numeric: true,
      value: (row) => (row.Addresses < 1e9 ? number(row.Addresses) : row.Addresses.toExponential(1)),
    },
    { title: "Share", numeric: true, value: (row) => `${row.Percent.toFixed(1)}%` },
    { title: "In use", numeric: true, value: (row) => row.InUse ?? "" },
  ];
  const summary = h("summary", {}, `IP allocation in ${report.Ranges.map(({ Range }) => Range).join(" and ")}`);
  return h(
    "details",
    { key: "ranges" },
    summary,
    plainTable("IP allocation", columns, rows, (row) => `${row.Range} ${row.Host}`),
  );
}
