// Holds the latest data from the router, and joins flows with containers. Views only read from this module.

import { searchTest } from "./route.js";

export const HOSTS = "group:Hosts";
export const CLIENTS = "group:External clients";
export const SERVERS = "group:External servers";

export const data = {
  /** @type {RouterReport | null} */ report: null,
  /** @type {FlowsReport | null} */ flows: null,
  /** @type {CheckReport | null} */ check: null,
  /** The reason why the event stream is down; empty while the stream works. */
  failure: "",
  /** @type {End[]} */ containers: [],
  /** @type {Map<string, End[]>} The containers of each workload. */ workloads: new Map(),
  /** @type {Map<string, End>} The container at each IP. */ addresses: new Map(),
};
/** @type {Connection[] | null} */
let joined = null;
/** The containers of the previous report. The flows that were sent before the latest report refer to them. */
let formerAddresses = data.addresses;

/** Store an event of the router's stream. @param {string} name @param {string} json */
export function receive(name, json) {
  const value = JSON.parse(json);
  if (name === "check") data.check = value;
  else if (name === "hosts" && data.report) data.report.Hosts = value;
  else if (name === "pairs") [data.flows, joined] = [value, null];
  else if (name === "report" && value.Error) throw new Error(value.Error);
  else if (name === "report") index(value);
}

/** @param {RouterReport} report */
function index(report) {
  joined = null;
  formerAddresses = data.addresses;
  Object.assign(data, { report, workloads: new Map(), addresses: new Map() });
  data.containers = report.Containers.map((container) => {
    const address = container.Addresses[0] ?? "";
    const key = `container:${address || container.ID}`;
    const group = `workload:${container.Workload}`;
    const isCompose = container.IsCompose;
    const end = { key, group, isCompose, name: container.Title, address, host: container.Host, container };
    for (const each of container.Addresses) data.addresses.set(each, end);
    if (!data.workloads.get(group)?.push(end)) data.workloads.set(group, [end]);
    return end;
  });
  for (const { Name, Address } of report.Names) {
    const end = data.addresses.get(Address);
    if (end) end.dnsNames = [...(end.dnsNames ?? []), Name];
  }
  for (const { Name, Addresses, ExternalIPs, Backends } of report.Services) {
    for (const { Address } of Backends) {
      const end = data.addresses.get(Address);
      if (end) end.services = [end.services, `${Name}.${report.Domain}`, ...Addresses, ...ExternalIPs].join(" ");
    }
  }
}

/** Return the latest check, unless a host has changed its state since. @returns {CheckReport} */
export function currentCheck() {
  const check = data.check ?? {};
  return check.Error || check.HostGeneration === data.report?.HostGeneration ? check : {};
}

/** Return the connections of the last 5 minutes, without the probes of `weave check`. */
export function connections() {
  return connectionsAndProbes().filter((row) => !row.isProbe);
}

/** Return the connections of the last 5 minutes, and the probes of `weave check` that policy has denied. */
export function connectionsAndProbes() {
  if (joined) return joined;
  joined = [];
  for (const pair of data.flows?.Pairs ?? []) {
    const [client, server, protocol, portNumber, count, bytes, secondsAgo, denied, policy, recordedBy, isProbe] = pair;
    const from = endOf(client, true);
    const to = endOf(server, false);
    const port = portNumber ? `${protocol}/${portNumber}` : protocol;
    // An end is unknown only until the next report arrives.
    if (from && to)
      joined.push({
        from,
        to,
        clientIP: addressOf(client),
        serverIP: addressOf(server),
        protocol,
        portNumber,
        port,
        count,
        bytes,
        secondsAgo,
        denied,
        policy,
        recordedBy,
        isProbe,
      });
  }
  return joined;
}

/** Return the IP in the reference to an end, which is IP#ID for a former owner of that IP. @param {string} reference */
function addressOf(reference) {
  return reference.split("#")[0] ?? "";
}

/** @param {string} reference @param {boolean} isClient @returns {End | undefined} */
function endOf(reference, isClient) {
  const listed = data.addresses.get(reference);
  const end = listed ? undefined : data.flows?.Ends?.[reference];
  if (!end) return listed ?? formerAddresses.get(reference);
  const address = addressOf(reference);
  const common = { name: end.Name, address, host: end.NickName };
  if (end.ContainerID === "weave:expose") return { key: `host:${end.Name}`, group: HOSTS, ...common };
  if (end.ContainerID)
    return { key: `container:${reference}`, group: `workload:${end.Workload}`, isCompose: end.IsCompose, ...common };
  return { key: `${isClient ? "client" : "server"}:${address}`, group: isClient ? CLIENTS : SERVERS, ...common };
}

/** Split a key into its kind and its name. @param {string} key @returns {[string, string]} */
export function parseKey(key) {
  const colon = key.indexOf(":");
  return [key.slice(0, colon), key.slice(colon + 1)];
}

/** Return the display name of anything that can be selected. @param {string} key */
export function nameOf(key) {
  const [kind, name] = parseKey(key);
  if (kind !== "container") return name;
  const end = data.addresses.get(name) ?? data.containers.find((each) => each.key === key);
  if (end) return end.name;
  const removed = connectionsAndProbes().find(({ from, to }) => from.key === key || to.key === key);
  return removed ? (removed.from.key === key ? removed.from : removed.to).name : name;
}

/** Return the service that has this key or this external IP. @param {string} key */
export function serviceOf(key) {
  const [kind, name] = parseKey(key);
  return data.report?.Services.find((service) =>
    kind === "vip" ? service.ExternalIPs.includes(name) : kind === "service" && service.Name === name,
  );
}

/** Return a test of whether an end belongs to a selection. @param {string} key @returns {(end: End) => boolean} */
export function belongsTo(key) {
  const [kind, name] = parseKey(key);
  if (kind === "host") return (end) => end.host === name;
  const backends = new Set(serviceOf(key)?.Backends.map(({ Address }) => data.addresses.get(Address)));
  return (end) => end.key === key || end.group === key || backends.has(end);
}

/** Return the lower-case text in which the search finds an end. @param {End} end */
export function textOf(end) {
  const { Addresses = [end.address], ID = "", Network = "", Labels = {} } = end.container ?? {};
  end.text ??= [end.name, parseKey(end.group)[1], end.host, ...Addresses, ID.slice(0, 12), Network, end.services]
    .concat(
      end.dnsNames ?? [],
      Object.entries(Labels).map((label) => label.join("=")),
    )
    .join(" ")
    .toLowerCase();
  return end.text;
}

/** Return the connections that match the search. @param {boolean} onlyDenied */
export function searchedConnections(onlyDenied, all = connections()) {
  const test = searchTest();
  const rows = onlyDenied ? all.filter((row) => row.denied && !row.isProbe) : all;
  if (!test) return rows;
  return rows.filter(({ from, to, port, denied, policy }) =>
    test(`${textOf(from)} ${textOf(to)} ${port} ${denied ? "denied" : "allowed"} ${policy.toLowerCase()}`),
  );
}

/**
 * Merge the connections that have the same ends, port and verdict. A denial names the policies of its last attempt.
 * @param {Connection[]} rows @param {(end: End) => string} keyOf
 */
export function summarise(rows, keyOf) {
  /** @type {Map<string, Summary>} */
  const merged = new Map();
  for (const row of rows) {
    const [from, to] = [keyOf(row.from), keyOf(row.to)];
    const request = row.policy.split("gress): ")[1] ?? "";
    const key = `${from} ${to} ${row.port} ${row.denied} ${request}`;
    const summary = merged.get(key) ?? { from, to, first: row, count: 0, bytes: null };
    if (row.policy !== summary.first.policy && row.secondsAgo < summary.first.secondsAgo) summary.first = row;
    summary.count += row.count;
    if (row.bytes !== null) summary.bytes = (summary.bytes ?? 0) + row.bytes;
    merged.set(key, summary);
  }
  return [...merged.values()];
}

/** Return the hosts, including those that have been unreachable for so long that they left the topology. */
export function hosts() {
  const { Hosts = [], Unreachable = [] } = data.report ?? {};
  const empty = { Address: "", Path: "", RTTms: null, LossPercent: null, Reason: "", Containers: 0, Encrypted: null };
  const expired = Unreachable.filter((name) => !Hosts.some((host) => host.Name === name));
  return [...Hosts, ...expired.map((Name) => /** @type {Host} */ ({ ...empty, Name, State: "unreachable" }))];
}

/** @param {Host} host @returns {[Tone, string]} */
export function hostState(host) {
  if (host.State === "no path") return ["bad", "No data path"];
  if (host.State !== "unreachable")
    return data.report?.Drained.includes(host.Name) ? ["warn", "Drained"] : ["ok", "Up"];
  if (data.report?.WithoutRouter.includes(host.Name)) return ["bad", "Router down"];
  return data.report?.Unreachable.includes(host.Name) ? ["bad", "Down"] : ["quiet", "Removed"];
}

/** @param {End} end */
export function isOnDownHost(end) {
  const { Unreachable = [], WithoutRouter = [] } = data.report ?? {};
  return Unreachable.includes(end.host) && !WithoutRouter.includes(end.host);
}

/** @param {Service} service @returns {[Tone, string]} */
export function serviceState({ Up, Containers }) {
  if (!Containers) return ["bad", "No backends"];
  const text = `${Up} of ${Containers} backends up`;
  if (!Up) return ["bad", text];
  return [Up < Containers ? "warn" : "ok", text];
}
