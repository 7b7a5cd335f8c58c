// The table views: containers, services, sites, connections and DNS names.

import { h } from "./dom.js";
import { age, number, portList, size } from "./format.js";
import { connectionsAndProbes, data, isOnDownHost, searchedConnections, serviceState, textOf } from "./model.js";
import { href, param, searched } from "./route.js";
import { pagedTable, plainTable } from "./table.js";
import { badge, deniedToggle, flowGaps, hint, link, prose, section } from "./widgets.js";

const MAX_PLAIN_ROWS = 200;

/** @param {string} host @param {boolean} isDown */
function hostCell(host, isDown) {
  return [link(`host:${host}`), isDown && [" ", badge("bad", "Down")]];
}

/** @param {number} listed @param {number} total @param {string} command */
function truncation(listed, total, command) {
  return (
    listed < total &&
    hint(prose(`Only ${number(listed)} of ${number(total)} are loaded. To list all, run \`${command}\`.`))
  );
}

/** @param {RouterReport} report */
export function containersView(report) {
  /** @type {Column<End>[]} */
  const columns = [
    { title: "Container", value: (end) => end.name, cell: (end) => link(end.key, end.name) },
    { title: "Workload", value: (end) => end.group, cell: (end) => link(end.group) },
    { title: "Project / namespace", value: (end) => end.container?.Project ?? "" },
    { title: "Network", value: (end) => end.container?.Network ?? "" },
    { title: "Address", value: (end) => end.container?.Addresses.join(", ") ?? "" },
    { title: "Host", value: (end) => end.host, cell: (end) => hostCell(end.host, isOnDownHost(end)) },
  ];
  return [
    pagedTable("container", columns, searched(data.containers, textOf), (end) => end.key),
    truncation(report.Containers.length, report.ContainersInAll, "weave status endpoints"),
  ];
}

/** @param {RouterReport} report */
export function servicesView(report) {
  /** @type {Column<Service>[]} */
  const columns = [
    { title: "Service", value: (row) => row.Name, cell: (row) => link(`service:${row.Name}`) },
    { title: "Backends", value: (row) => row.Up, cell: (row) => badge(...serviceState(row)) },
    { title: "Service IP", value: (row) => row.Addresses.join(", ") },
    { title: "External IP", value: (row) => row.ExternalIPs.join(", ") },
    { title: "Ports", value: (row) => portList(row.Ports) },
    { title: "Selector", value: (row) => row.Of },
  ];
  /** @type {Column<Vip>[]} */
  const vipColumns = [
    { title: "VIP", value: (row) => row.Address, cell: (row) => link(`vip:${row.Address}`) },
    { title: "Used for", value: (row) => row.For },
    {
      title: "Owner",
      value: (row) => row.Holder,
      cell: (row) => (row.Holder ? link(`host:${row.Holder}`) : badge("bad", "No owner")),
    },
  ];
  const services = searched(report.Services, (row) =>
    [row.Name, row.Of, row.Addresses, row.ExternalIPs, row.Ports, portList(row.Ports)].join(" "),
  );
  const vips = searched(report.Outside, (row) => `${row.Address} ${row.For} ${row.Holder}`);
  return [
    pagedTable("service", columns, services, (row) => row.Name),
    !report.Services.length &&
      hint(prose("To balance connections over containers, run `weave service add NAME PORT`.")),
    vips.length > 0 && shortSection("External and egress IPs", vipColumns, vips, (row) => row.Address),
  ];
}

/** @param {string} state */
function siteState(state) {
  const text = state.charAt(0).toUpperCase() + state.slice(1);
  if (state === "up") return badge("ok", text);
  return badge(state === "starting" || state === "draining" ? "warn" : "bad", text);
}

/** @param {RouterReport} report */
export function sitesView(report) {
  const container = (/** @type {SiteBackend} */ row) => data.addresses.get(row.Address);
  /** @type {Column<SiteBackend>[]} */
  const columns = [
    { title: "Site", value: (row) => row.Name },
    { title: "State", value: (row) => row.State, cell: (row) => siteState(row.State) },
    {
      title: "Container",
      value: (row) => row.Container,
      cell: (row) => (container(row) ? link(container(row)?.key ?? "", row.Container) : row.Container),
    },
    { title: "Project", value: (row) => row.Project },
    { title: "Backend", value: (row) => `${row.Address} ${row.Port}` },
    { title: "Host", value: (row) => row.Host, cell: (row) => link(`host:${row.Host}`) },
  ];
  const rows = searched(report.Sites, (row) => Object.values(row).join(" "));
  return [
    pagedTable("site container", columns, rows, (row) => `${row.Name} ${row.Container} ${row.Host} ${row.Port}`),
    !report.Sites.length &&
      hint(prose("To serve containers through a reverse proxy, run `weave sites proxy add PROJECT/SERVICE`.")),
  ];
}

/** @template Row @param {string} title @param {Column<Row>[]} columns @param {Row[]} rows @param {(row: Row) => string} keyOf */
function shortSection(title, columns, rows, keyOf) {
  const more =
    rows.length > MAX_PLAIN_ROWS &&
    hint(`Showing ${MAX_PLAIN_ROWS} of ${number(rows.length)}. Search to find the others.`);
  return section(title, plainTable(title, columns, rows.slice(0, MAX_PLAIN_ROWS), keyOf), more);
}

/** @param {Connection} row */
export function verdict({ denied, policy }) {
  return denied ? [badge("bad", "Denied"), policy && ` by ${policy}`] : "Allowed";
}

/** @param {Connection} row */
function probeVerdict({ policy }) {
  return [badge("quiet", "Probe"), prose(" of `weave check`, denied"), policy && ` by ${policy}`];
}

export function connectionsView() {
  const details = (/** @type {Connection} */ { from, to, port }) =>
    h(
      "a",
      { href: href({ select: from.key, to: to.key, port }), "aria-label": `Details of ${from.name} to ${to.name}` },
      "Details",
    );
  /** @type {Column<Connection>[]} */
  const columns = [
    { title: "Client", value: (row) => row.from.name, cell: (row) => link(row.from.key, row.from.name) },
    { title: "Server", value: (row) => row.to.name, cell: (row) => link(row.to.key, row.to.name) },
    { title: "Port", value: (row) => row.port },
    {
      title: "Verdict",
      value: (row) => (row.denied ? Number(row.isProbe) : 2),
      cell: (row) => h("span", {}, row.isProbe ? probeVerdict(row) : [verdict(row), " · ", details(row)]),
    },
    {
      title: "Connections",
      numeric: true,
      value: (row) => row.count,
      cell: (row) => number(row.count),
    },
    { title: "Traffic", numeric: true, value: (row) => row.bytes ?? -1, cell: (row) => size(row.bytes) },
    {
      title: "Last seen",
      numeric: true,
      value: (row) => -row.secondsAgo,
      cell: (row) => age(row.secondsAgo),
    },
  ];
  /** @type {Column<RequestCount>[]} */
  const requestColumns = [
    { title: "Policy", value: (row) => row.Policy },
    { title: "Host", value: (row) => row.Host },
    { title: "Allowed", numeric: true, value: (row) => number(row.Allowed) },
    { title: "Denied", numeric: true, value: (row) => number(row.Refused) },
  ];
  const keyOf = (/** @type {Connection} */ { clientIP, serverIP, port, recordedBy, policy, isProbe }) =>
    `${clientIP} ${serverIP} ${port} ${recordedBy} ${policy} ${isProbe}`;
  const rows = searchedConnections(Boolean(param("denied")), connectionsAndProbes());
  const requests = searched(data.flows?.Requests ?? [], (row) => `${row.Policy} ${row.Host}`);
  return [
    flowGaps(),
    pagedTable("recent connection", columns, rows, keyOf, deniedToggle()),
    requests.length > 0 &&
      shortSection("HTTP requests by policy", requestColumns, requests, (row) => `${row.Policy} ${row.Host}`),
  ];
}

/** @param {RouterReport} report */
export function namesView(report) {
  const container = (/** @type {DnsName} */ row) => data.addresses.get(row.Address);
  /** @type {Column<DnsName>[]} */
  const columns = [
    { title: "Name", value: (row) => row.Name },
    { title: "Address", value: (row) => row.Address },
    {
      title: "Container",
      value: (row) => container(row)?.name ?? "",
      cell: (row) => container(row) && link(container(row)?.key ?? ""),
    },
    { title: "Host", value: (row) => row.Host, cell: (row) => hostCell(row.Host, !row.Reachable) },
  ];
  const names = searched(
    report.Names,
    (row) => `${row.Name} ${row.Address} ${row.Host} ${container(row)?.container?.Workload ?? ""}`,
  );
  return [
    pagedTable("DNS record", columns, names, (row) => `${row.Name} ${row.Address} ${row.Host}`),
    truncation(report.Names.length, report.NamesInAll, "weave status dns"),
  ];
}
