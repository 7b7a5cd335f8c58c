// The details panel: the facts, connections and policies of the selection, or of the connections between two ends.

import { h } from "./dom.js";
import { byName, number, plural, portList, size } from "./format.js";
import {
  belongsTo,
  connections,
  data,
  hostState,
  hosts,
  isOnDownHost,
  nameOf,
  parseKey,
  serviceOf,
  serviceState,
  summarise,
} from "./model.js";
import { linkText } from "./overview.js";
import { checkSection } from "./probe.js";
import { href, param, redraw } from "./route.js";
import { query } from "./router.js";
import { verdict } from "./tables.js";
import { badge, command, hint, link, pairLink, prose, section } from "./widgets.js";

const MAX_ITEMS = 25;
const POLICIES_MS = 10_000;
/** @type {Record<string, string>} */
const KINDS = {
  container: "Container",
  workload: "Workload",
  service: "Service",
  host: "Host",
  vip: "VIP",
  client: "External client",
  server: "External server",
  group: "Group",
};
/** @type {Record<string, string>} The names of the states in a VIP's election. */
const CANDIDATES = { next: "standby", cannot: "ineligible", "takes it": "taking over" };
/** @type {{address: string, requestedAt: number, response: {Policies?: {policy: string, direction: string}[] | null, Error?: string} | null}} */
let policies = { address: "", requestedAt: 0, response: null };

/** @param {RouterReport} report */
export function detailsPanel(report) {
  const [key, server] = [param("select"), param("to")];
  const [kind] = parseKey(key);
  const close = h("a", { class: "close", href: href({ select: "", to: "" }), "aria-label": "Close the details" }, "×");
  const title = server ? [link(key), " → ", link(server)] : nameOf(key);
  const label = server ? "Connection" : Object.hasOwn(KINDS, kind) && KINDS[kind];
  return [
    h("div", { class: "panel-title" }, hint(label), h("h2", { id: "details-title" }, title), close),
    server ? pairDetails(key, server) : selectionDetails(key, report),
  ];
}

/** @param {[string, Content][]} rows */
function facts(rows) {
  return h(
    "dl",
    {},
    rows.map(([name, value]) => Boolean(value) && [h("dt", {}, name), h("dd", {}, value)]),
  );
}

/** @template T @param {string} title @param {T[]} items @param {(item: T) => Content} describe */
function listSection(title, items, describe) {
  const list = h(
    "ul",
    { class: "list" },
    items.slice(0, MAX_ITEMS).map((item) => h("li", {}, describe(item))),
  );
  return (
    items.length > 0 &&
    section(title, list, items.length > MAX_ITEMS && hint(`and ${number(items.length - MAX_ITEMS)} more`))
  );
}

/** Sort denied connections first, and ICMP after the ports. @param {Summary[]} summaries */
function inOrder(summaries) {
  return byName(
    summaries,
    ({ from, to, first }) => `${!first.denied} ${from} ${to} ${!first.portNumber} ${first.port}`,
  );
}

/** @param {Summary} summary */
function traffic({ first, count, bytes }) {
  const text = first.denied ? plural(count, "attempt") : plural(count, "connection");
  return h(
    "small",
    { class: "traffic" },
    [first.port, text, bytes !== null && size(bytes)].filter(Boolean).join(" · "),
  );
}

/** @param {string} key @param {RouterReport} report */
function selectionDetails(key, report) {
  const [kind, name] = parseKey(key);
  const isMember = belongsTo(key);
  const members = byName(data.containers.filter(isMember), (end) => end.name);
  const service = serviceOf(key);
  const isServer = kind === "service" || kind === "vip";
  const rows = connections().filter(({ from, to }) => isMember(to) || (!isServer && isMember(from)));
  const summaries = inOrder(summarise(rows, (end) => (kind !== "host" && isMember(end) ? key : end.group)));
  const member = members.find((end) => !isOnDownHost(end));
  const target = service && { name: service.Name, address: service.Addresses[0] ?? "" };
  const describeMember = (/** @type {End} */ end) => [
    link(end.key, end.name),
    h("small", {}, `${end.address} on ${end.host}`),
    isOnDownHost(end) && badge("bad", "Host down"),
  ];
  return [
    kind === "container" && containerFacts(members[0]),
    kind === "host" && hostFacts(name, report),
    kind === "vip" && vipFacts(report.Outside.find((vip) => vip.Address === name)),
    kind === "service" && (service ? serviceFacts(service) : hint("This service no longer exists.")),
    listSection("Connections", summaries, (row) => [
      pairLink(row),
      row.first.denied && badge("bad", "Denied"),
      traffic(row),
    ]) || section("Connections", hint("None in the last 5 minutes.")),
    kind !== "host" && members[0] && policiesSection(members[0], members.length > 1),
    kind !== "host" &&
      member &&
      (target ? checkSection(key, undefined, target, "") : checkSection(key, member, undefined, "")),
    (kind === "workload" || kind === "host") && listSection("Containers", members, describeMember),
  ];
}

/** @param {End | undefined} end */
function containerFacts(end) {
  if (!end?.container) return hint("This container is no longer attached to the network.");
  const { Addresses, Project, Network, ID, Labels } = end.container;
  const labels = Object.entries(Labels).map((label) => h("li", {}, label.join("=")));
  return facts([
    ["Addresses", Addresses.join(", ")],
    ["Host", [link(`host:${end.host}`), isOnDownHost(end) && [" ", badge("bad", "Down")]]],
    ["Workload", link(end.group)],
    ["Project", Project],
    ["Network", Network],
    ["DNS names", [...new Set(end.dnsNames)].join(", ")],
    ["ID", /^[0-9a-f]{64}$/.test(ID) ? ID.slice(0, 12) : ID],
    ["Labels", labels.length > 0 && h("ul", { class: "chips" }, labels)],
  ]);
}

/** @param {string} name @param {RouterReport} report */
function hostFacts(name, report) {
  const host = hosts().find((each) => each.Name === name);
  if (!host) return hint("This host is no longer part of the network.");
  const vips = report.Outside.filter((vip) => vip.Holder === name).map((vip) =>
    h("li", {}, link(`vip:${vip.Address}`)),
  );
  return facts([
    ["State", badge(...hostState(host))],
    ["Address", host.Address],
    ["Link", linkText(host)],
    ["Link mode reason", host.Reason && prose(host.Reason)],
    ["Version", host.State === "this host" && report.Version],
    ["VIPs", vips.length > 0 && h("ul", { class: "chips" }, vips)],
  ]);
}

/** @param {Vip | undefined} vip */
function vipFacts(vip) {
  if (!vip) return hint("This VIP no longer exists.");
  return [
    facts([
      ["Used for", vip.For],
      ["Owner", vip.Holder ? link(`host:${vip.Holder}`) : badge("bad", "No owner")],
    ]),
    listSection("Other hosts", vip.Others, ({ Host, State, Reason }) => [
      link(`host:${Host}`),
      h("small", {}, Reason || (CANDIDATES[State] ?? State)),
    ]),
  ];
}

/** @param {Service} service */
function serviceFacts(service) {
  return [
    facts([
      ["State", badge(...serviceState(service))],
      ["Service IP", service.Addresses.join(", ")],
      ["External IP", service.ExternalIPs.join(", ")],
      ["Ports", portList(service.Ports)],
      ["Selector", service.Of],
    ]),
    listSection("Backends", service.Backends, ({ Address, NickName, State, Reason }) => [
      link(data.addresses.get(Address)?.key ?? `container:${Address}`),
      badge(State === "up" ? "ok" : State === "down" || State === "unreachable" ? "bad" : "warn", State),
      h("small", {}, `${Address} on ${NickName}${Reason ? `: ${Reason}` : ""}`),
    ]),
  ];
}

/** @param {End} end @param {boolean} isOneOfMany */
function policiesSection({ address, name }, isOneOfMany) {
  if (address !== policies.address || Date.now() > policies.requestedAt + POLICIES_MS) {
    const pending = {
      address,
      requestedAt: Date.now(),
      response: address === policies.address ? policies.response : null,
    };
    policies = pending;
    query("GET", "ui/policies", { address }).then((response) => {
      pending.response = response;
      redraw();
    });
  }
  const title = isOneOfMany ? `Policies of ${name}` : "Policies";
  const { Policies, Error: error } = policies.response ?? { Error: "Loading…" };
  if (!Policies) return section(title, hint(prose(error ?? `No policy controller runs on ${data.report?.Host}.`)));
  return (
    listSection(title, Policies, ({ policy, direction }) => [h("span", {}, policy), badge("quiet", direction)]) ||
    section(title, hint("No policy selects this container."))
  );
}

/** @param {string} client @param {string} server */
function pairDetails(client, server) {
  const [isClient, isServer] = [belongsTo(client), belongsTo(server)];
  const rows = connections().filter(({ from, to }) => isClient(from) && isServer(to));
  const summaries = inOrder(summarise(rows, () => ""));
  const chosen = (summaries.find(({ first }) => first.port === param("port")) ?? summaries[0])?.first;
  // The example is chosen by name, so that the commands do not change with each update.
  const candidates = rows.filter((row) => row.port === chosen?.port && row.policy === chosen.policy);
  const [example] = byName(
    candidates,
    ({ from, to }) => `${!(from.container && to.container)} ${from.name} ${to.name}`,
  );
  if (!example) return hint("No connections in the last 5 minutes.");
  const describePort = (/** @type {Summary} */ row) => [
    h("span", {}, verdict(row.first)),
    traffic(row),
    row.first.port !== example.port && h("a", { href: href({ port: row.first.port }) }, `Select ${row.first.port}`),
  ];
  return [
    listSection("Ports", summaries, describePort),
    example.from.container &&
      example.to.container &&
      checkSection(`${client} ${server} ${example.port}`, example.from, example.to, example.port),
    commandsSection(example),
  ];
}

/** @param {End} end */
function isContainer(end) {
  return end.key.startsWith("container:");
}

/** @param {End} end */
function isRemoved(end) {
  return isContainer(end) && !end.container;
}

/** Return the commands that explain, allow or deny a connection. They contain IPs or plain names, because other names could be shell code. @param {Connection} connection */
function commandsSection(connection) {
  const { from, to, clientIP, serverIP, port, portNumber, denied, policy } = connection;
  const ends = `${clientIP} ${serverIP} ${port}`;
  // Clients choose the path of an HTTP request, so a path is included only if it is safe in a shell.
  const request = / \((?:in|e)gress\):( [A-Z]+ [\w/.~-]+)$/.exec(policy)?.[1] ?? "";
  const isClientsPolicy = denied ? policy.includes(" (egress)") : !isContainer(to);
  const [owner, other] = isClientsPolicy ? [from, to] : [to, from];
  const [subject, peer] = isClientsPolicy ? [clientIP, serverIP] : [serverIP, clientIP];
  const removed = [from, to].find(isRemoved);
  const explain = removed
    ? hint(`${removed.name} no longer runs, and another container may get its IP.`)
    : [
        hint(`Explain ${from.name} → ${to.name}:`),
        command(denied ? `weave policy trace ${ends}${request}` : `weave check ${ends}`),
      ];
  // A policy for one connection opens a whole port, so it does not fit a denied HTTP request.
  if (!isContainer(owner) || !portNumber || policy.includes("gress): ")) return section("Commands", explain);
  if (denied && policy.includes("/label:")) {
    const label = isClientsPolicy ? "weave.egress" : "weave.allow";
    return section("Commands", explain, labelAdvice(connection, label, owner, other, peer));
  }
  if (removed) return section("Commands", explain);
  const change = denied
    ? allowAdvice(connection, owner)
    : [
        hint(`Deny this connection, and limit ${owner.name} to its other recorded connections, in both directions:`),
        command(
          `weave policy suggest --for ${subject} --deny ${peer} > new.yaml\nweave policy apply new.yaml --deny ${peer}`,
        ),
      ];
  return section("Commands", explain, change);
}

/** Return the command that allows a connection. It names workloads, because their IPs may have other owners by then. @param {Connection} connection @param {End} owner */
function allowAdvice({ from, to, clientIP, serverIP, port }, owner) {
  const unlabelled = [from, to].find((end) => end.container && !end.container.IsSelectable);
  if (unlabelled) {
    const [, workload] = parseKey(unlabelled.group);
    return hint(prose(`No policy can select only ${workload}. First give its containers the label \`app\`.`));
  }
  const argument = (/** @type {End} */ end, /** @type {string} */ address) =>
    end.container && /^\w[\w./-]*$/.test(end.container.Workload) ? end.container.Workload : address;
  return [
    hint(`Allow this connection on ${port}, for all replicas of both ends. On ${owner.host}, run:`),
    command(`weave policy allow ${argument(from, clientIP)} ${argument(to, serverIP)} ${port}`),
  ];
}

/** Return the entry that a policy label needs. @param {Connection} connection @param {string} label @param {End} owner @param {End} other @param {string} address */
function labelAdvice({ protocol, portNumber }, label, owner, other, address) {
  const [[, subject], [, workload]] = [parseKey(owner.group), parseKey(other.group)];
  if (isContainer(other) && !other.isCompose) {
    return hint(
      `The label ${label} of ${subject} can name only Compose services and fixed IPs. `,
      `Run ${workload} with Compose, or replace the label with a policy file.`,
    );
  }
  const ip = address.includes(":") ? `[${address}]` : address;
  const entry = `${other.isCompose ? workload : ip}:${portNumber}${protocol === "tcp" ? "" : `/${protocol}`}`;
  return [
    hint(`To allow this connection, add a comma and this entry to the label ${label} of ${subject}:`),
    command(entry),
  ];
}
