// Builds the map's graph from connections and services: workloads are nodes, and each edge ends at a server port.
//
// Flows are counted after DNAT, so a flow does not show whether the client used the service IP. An allowed connection
// to the target port of a service's backend is drawn through that service.

import { byName, compare, plural } from "./format.js";
import {
  CLIENTS,
  data,
  HOSTS,
  isOnDownHost,
  nameOf,
  parseKey,
  searchedConnections,
  serviceState,
  textOf,
} from "./model.js";
import { param, searchTest, unfolded } from "./route.js";

/** A larger map is unreadable. The search reaches the nodes that do not fit. */
const MAX_NODES = 48;
const MAX_EDGES = 120;
const MAX_PORTS = 4;
const MAX_HOST_NAMES = 3;
const DNS_PORT = 53;
const OTHER_PORTS = "other ports";

/** The edges of the graph, and the ends that each node stands for. */
class Builder {
  /** @type {Map<string, Map<string, MapEdge[]>>} Nested maps avoid building a string key for each connection. */
  index = new Map();
  /** @type {MapEdge[]} */ edges = [];
  /** @type {Map<string, Set<string>>} The keys of the ends in each group that has connections. */ members = new Map();
  /** @type {Map<string, End>} The ends of unfolded groups. */ ends = new Map();
  open = new Set(unfolded());

  /** Return the key of the node that shows an end. @param {End} end */
  nodeOf(end) {
    if (this.open.has(end.group)) {
      this.ends.set(end.key, end);
      return end.key;
    }
    if (!end.container && !this.members.get(end.group)?.add(end.key)) this.members.set(end.group, new Set([end.key]));
    return end.group;
  }

  /** @param {string} from @param {string} to @param {string} port @param {Connection} [connection] */
  add(from, to, port, connection) {
    const denied = connection?.denied ?? false;
    const targets = this.index.get(from) ?? new Map();
    /** @type {MapEdge[]} */
    const parallel = targets.get(to) ?? [];
    let edge = parallel.find((each) => each.denied === denied && (each.port === port || each.port === OTHER_PORTS));
    if (!edge) {
      edge = {
        key: "",
        from,
        to,
        port: parallel.length < MAX_PORTS ? port : OTHER_PORTS,
        denied,
        bytes: 0,
        idle: true,
      };
      parallel.push(edge);
      this.index.set(from, targets.set(to, parallel));
      this.edges.push(edge);
    }
    edge.bytes += connection?.bytes ?? 0;
    edge.idle &&= !connection;
  }
}

/** Parse `80:8080/tcp` or `10000-20000/udp`. @param {string} text */
function parsePort(text) {
  const [ports = "", protocol = "tcp"] = text.split("/");
  const [front = "", back = front] = ports.split(":");
  const [first = 0, last = first] = back.split("-").map(Number);
  return { protocol, first, last, front: `${protocol}/${front}`, back: `${protocol}/${back}` };
}

/** Return the service ports at which each container is a backend. @param {RouterReport} report */
function backendPorts({ Services, Outside }) {
  const owners = new Map(Outside.map(({ Address, Holder }) => [Address, Holder]));
  /** @type {Map<End | undefined, {key: string, vip: string, snatHost?: string, port: ReturnType<typeof parsePort>}[]>} */
  const served = new Map();
  for (const {
    Name,
    Ports,
    Backends,
    ExternalIPs: [externalIP],
  } of Services) {
    const [key, vip, ports] = [`service:${Name}`, externalIP ? `vip:${externalIP}` : "", Ports.map(parsePort)];
    for (const { Address, SeesClients } of Backends) {
      const end = data.addresses.get(Address);
      const snatHost = SeesClients ? undefined : owners.get(externalIP ?? "");
      served.set(end, [...(served.get(end) ?? []), ...ports.map((port) => ({ key, vip, snatHost, port }))]);
    }
  }
  return served;
}

/** @param {Builder} builder @param {RouterReport} report */
function addConnections(builder, report) {
  const served = backendPorts(report);
  for (const row of searchedConnections(Boolean(param("denied")))) {
    const { protocol, portNumber } = row;
    if (portNumber === DNS_PORT && row.to.group === HOSTS && !row.denied) continue; // every container queries weave DNS
    const isDirect = row.denied || row.from.group === row.to.group; // replicas connect to each other directly
    const via =
      !isDirect &&
      served
        .get(row.to)
        ?.find(({ port }) => port.protocol === protocol && port.first <= portNumber && portNumber <= port.last);
    if (!via) {
      builder.add(builder.nodeOf(row.from), builder.nodeOf(row.to), row.port, row);
      continue;
    }
    // If the VIP's owner masquerades the external clients, their connections come from that host's address.
    let from = row.from.group === HOSTS && row.from.host === via.snatHost ? via.vip : builder.nodeOf(row.from);
    for (const hop of via.vip && row.from.group === CLIENTS ? [via.vip, via.key] : [via.key]) {
      builder.add(from, hop, via.port.front, row);
      from = hop;
    }
    builder.add(from, builder.nodeOf(row.to), via.port.back, row);
  }
}

/** Connect each service to its external IPs and backends, even without traffic. @param {Builder} builder @param {Service[]} services */
function addServices(builder, services) {
  for (const service of services) {
    const key = `service:${service.Name}`;
    for (const { front, back } of service.Ports.slice(0, MAX_PORTS).map(parsePort)) {
      for (const address of service.ExternalIPs) builder.add(`vip:${address}`, key, front);
      for (const { Address } of service.Backends) {
        const end = data.addresses.get(Address);
        if (end) builder.add(key, builder.nodeOf(end), back);
      }
    }
  }
}

/** List a few hosts by name, and many by their count. @param {string[]} names */
function hostList(names) {
  const hosts = new Set(names);
  return hosts.size > MAX_HOST_NAMES ? plural(hosts.size, "host") : byName(hosts, String).join(", ");
}

/** Describe the node with this key. @param {string} key @param {Builder} builder @param {RouterReport} report @returns {MapNode} */
function describe(key, builder, report) {
  const [kind, name] = parseKey(key);
  /** @type {MapNode} */
  const node = { key, title: name, note: "", tone: "", fold: "", ports: [], internal: [] };
  const end = builder.ends.get(key);
  if (end) {
    const note = kind === "container" ? `on ${end.host}` : nameOf(end.group).replace(/s$/, "");
    const isDown = isOnDownHost(end);
    return {
      ...node,
      title: end.name,
      note: isDown ? `${end.host} is down` : note,
      tone: isDown ? "bad" : "",
      fold: end.group,
    };
  }
  const service = kind === "service" && report.Services.find((each) => each.Name === name);
  if (service) {
    const [tone] = serviceState(service);
    const state = service.Containers ? `${service.Up} of ${service.Containers} up` : "no backends";
    return { ...node, note: `Service · ${state}`, tone: tone === "ok" ? "" : tone };
  }
  if (kind === "vip") {
    const owner = report.Outside.find((vip) => vip.Address === name)?.Holder;
    return { ...node, note: owner ? `External IP on ${owner}` : "External IP, no owner", tone: owner ? "" : "bad" };
  }
  const members = [...(builder.members.get(key) ?? [])];
  if (key === HOSTS) return { ...node, note: hostList(members.map(nameOf)), fold: key };
  if (kind === "group") return { ...node, note: plural(members.length, "IP"), fold: key };
  const containers = data.workloads.get(key) ?? [];
  return { ...node, ...placementOf(containers), fold: (containers.length || members.length) > 1 ? key : "" };
}

/** Describe on which hosts a workload runs. @param {End[]} containers @returns {Pick<MapNode, "note" | "tone">} */
function placementOf(containers) {
  const count = containers.length;
  if (!count) return { note: "Not running", tone: "" };
  const down = containers.filter(isOnDownHost);
  const hosts = hostList((down.length ? down : containers).map((end) => end.host));
  if (!down.length) return { note: count > 1 ? `${count} on ${hosts}` : `on ${hosts}`, tone: "" };
  return { note: `${down.length} of ${count} unreachable on ${hosts}`, tone: down.length === count ? "bad" : "warn" };
}

/**
 * Choose the edges to draw: denied edges first, then those already on the map, then those with the most traffic.
 * @param {Builder} builder @param {(key: string) => boolean} isOnMap
 */
function chooseEdges(builder, isOnMap) {
  const rank = (/** @type {MapEdge} */ { from, to, denied }) =>
    (isOnMap(from) && isOnMap(to) ? 4 : 0) +
    (denied ? 2 : 0) +
    (builder.ends.has(from) || builder.ends.has(to) ? 1 : 0);
  const ranked = builder.edges.map((edge) => ({ edge, rank: rank(edge) }));
  ranked.sort((a, b) => b.rank - a.rank || b.edge.bytes - a.edge.bytes);
  const keys = new Set();
  const chosen = [];
  for (const { edge } of ranked) {
    const added = Number(!keys.has(edge.from)) + Number(!keys.has(edge.to));
    if (!edge.denied && keys.size + added > MAX_NODES) continue;
    if (chosen.length === MAX_EDGES || keys.size > 2 * MAX_NODES) break;
    keys.add(edge.from).add(edge.to);
    chosen.push(edge);
  }
  return chosen;
}

/**
 * Return the graph, the number of edges that did not fit, and the nodes that have no edges.
 * @param {RouterReport} report @param {(key: string) => boolean} isOnMap
 */
export function buildGraph(report, isOnMap) {
  const builder = new Builder();
  const test = param("denied") ? () => false : (searchTest() ?? (() => true));
  const services = report.Services.filter((row) =>
    test([row.Name, row.Addresses, row.ExternalIPs].join(" ").toLowerCase()),
  );
  addConnections(builder, report);
  addServices(builder, services);
  const chosen = chooseEdges(builder, isOnMap).sort(
    (a, b) => Number(a.denied) - Number(b.denied) || compare(a.port, b.port),
  );
  const failing = services
    .filter((row) => !row.Up)
    .slice(0, MAX_NODES)
    .map((row) => `service:${row.Name}`);
  const keys = byName(new Set([...chosen.flatMap(({ from, to }) => [from, to]), ...failing]), nameOf);
  const nodes = new Map(keys.map((key) => [key, describe(key, builder, report)]));
  /** @type {Map<string, MapEdge>} */
  const edges = new Map();
  for (const edge of chosen) {
    const { ports, internal } = /** @type {MapNode} */ (nodes.get(edge.to));
    const suffix = edge.denied ? " denied" : "";
    const fits =
      ports.includes(edge.port + suffix) ||
      ports.filter((port) => port.endsWith(" denied") === edge.denied).length < MAX_PORTS;
    const port = (fits ? edge.port : OTHER_PORTS) + suffix;
    if (!ports.includes(port)) ports.push(port);
    const key = `${edge.from} ${edge.to} ${port}`;
    if (edge.from === edge.to) internal.push(port);
    else edges.set(key, { ...edge, key, port, bytes: edge.bytes + (edges.get(key)?.bytes ?? 0) });
  }
  const connected = new Set(builder.index.keys());
  for (const { to } of builder.edges) connected.add(to);
  const isFiltered = Boolean(param("q") || param("denied"));
  const idle = [...data.workloads]
    .filter(([key, ends]) => !connected.has(key) && !ends.some((end) => connected.has(end.key)))
    .filter(([, ends]) => !isFiltered || ends.some((end) => test(textOf(end))))
    .map(([key]) => key);
  const graph = { nodes, edges: byName(edges.values(), (edge) => `${edge.denied} ${edge.key}`) };
  return { graph, omitted: builder.edges.length - chosen.length, idle };
}
