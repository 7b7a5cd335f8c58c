// The form that runs `weave check` between two ends, and its result: the hop at which the packets stopped.

import { h } from "./dom.js";
import { plural } from "./format.js";
import { data, isOnDownHost, parseKey } from "./model.js";
import { redraw } from "./route.js";
import { query } from "./router.js";
import { badge, finding, hint, prose, rootCauses, section } from "./widgets.js";

const MAX_SUGGESTIONS = 20;
/** @type {Record<"ok" | "doubt" | "broken", [Tone, string]>} */
const OUTCOMES = { ok: ["ok", "Passed"], doubt: ["warn", "Warning"], broken: ["bad", "Failed"] };
/** The check of the current selection. A new selection replaces the object, which discards a pending result. */
let check = {
  selection: "",
  isRunning: false,
  defaults: { from: "", to: "", port: "" },
  result: /** @type {CheckReport | null} */ (null),
};
let typed = "";

/** Return the containers, services and workloads that a check can use. One reachable container stands for a workload. */
function candidates() {
  const services = (data.report?.Services ?? []).map(({ Name, Addresses }) => ({
    name: Name,
    address: Addresses[0] ?? "",
  }));
  const workloads = [...data.workloads].map(([key, members]) => ({
    name: parseKey(key)[1],
    address: (members.find((end) => !isOnDownHost(end)) ?? members[0])?.address ?? "",
  }));
  return [...data.containers, ...services, ...workloads];
}

/** Return the IP for a name. The router accepts only IPs. @param {string} text */
function addressOf(text) {
  const wanted = text.toLowerCase().replace(/\.$/, "");
  const records = (data.report?.Names ?? []).map(({ Name, Address }) => ({ name: Name, address: Address }));
  const unqualified = (/** @type {string} */ name) => name.toLowerCase().replace(`.${data.report?.Domain}`, "");
  return [...candidates(), ...records].find(({ name }) => unqualified(name) === unqualified(wanted))?.address ?? text;
}

/** Forget the result and the pending check, because the panel closes or shows another selection. */
export function discardCheck() {
  check = { ...check, selection: "" };
}

/** Return the name of an end if the name is unambiguous, otherwise its IP. @param {{name: string, address: string} | undefined} end */
function textFor(end) {
  if (!end) return "";
  return addressOf(end.name) === end.address ? end.name : end.address;
}

/** Replace the IPs of containers and services in a text by their names. @param {string} text */
function withNames(text) {
  return text.replace(
    /[\da-f]*[.:][\da-f.:]*[\da-f]/g,
    (ip) => candidates().find(({ address }) => address === ip)?.name ?? ip,
  );
}

/** @param {Event} event */
async function run(event) {
  event.preventDefault();
  if (check.isRunning) return;
  const form = new FormData(/** @type {HTMLFormElement} */ (event.target));
  const [from = "", to = "", port = ""] = ["from", "to", "port"].map((name) => String(form.get(name)).trim());
  const started = Object.assign(check, { isRunning: true, result: /** @type {CheckReport | null} */ (null) });
  redraw();
  const unknown = [from, to].find((text) => addressOf(text) === text && !/^[\d.]+$|:/.test(text));
  started.result =
    unknown === undefined
      ? await query("POST", "ui/check", { from: addressOf(from), to: addressOf(to), port })
      : { Error: `no container or service is named “${unknown}”` };
  started.isRunning = false;
  redraw();
  document.getElementById("check-result")?.scrollIntoView({ block: "nearest" });
}

/**
 * @param {string} selection
 * @param {{name: string, address: string} | undefined} client @param {{name: string, address: string} | undefined} server
 * @param {string} port
 */
export function checkSection(selection, client, server, port) {
  if (selection !== check.selection) {
    check = {
      selection,
      isRunning: false,
      defaults: { from: textFor(client), to: textFor(server), port },
      result: null,
    };
  }
  const oninput = (/** @type {Event} */ event) => {
    typed = /** @type {HTMLInputElement} */ (event.target).value.toLowerCase();
    check = { ...check, isRunning: false, result: null };
    redraw();
  };
  const input = { autocomplete: "off", spellcheck: "false", autocapitalize: "off", oninput };
  const end = { ...input, required: true, list: "ends" };
  const suggestions = [...new Set(candidates().map(({ name }) => name))]
    .filter((name) => name.toLowerCase().includes(typed))
    .slice(0, MAX_SUGGESTIONS);
  const form = h(
    "form",
    { key: selection, class: "check", onsubmit: run },
    h("label", {}, "From", h("input", { ...end, name: "from", value: check.defaults.from, placeholder: "Client" })),
    h("label", {}, "To", h("input", { ...end, name: "to", value: check.defaults.to, placeholder: "Server" })),
    h(
      "label",
      {},
      "Port",
      h("input", { ...input, name: "port", value: check.defaults.port, placeholder: "Listening ports" }),
    ),
    h(
      "button",
      { class: "primary", "aria-disabled": String(check.isRunning) },
      check.isRunning ? "Sending probes…" : "Run check",
    ),
    h(
      "datalist",
      { id: "ends" },
      suggestions.map((name) => h("option", { value: name })),
    ),
  );
  const idle = hint(prose("Sends a few probes, like `weave check`, and changes nothing."));
  return section(
    "Check a path",
    form,
    h("div", { id: "check-result", "aria-live": "polite" }, check.result ? result(check.result) : idle),
  );
}

/** @param {CheckReport} report */
function result({ Verdict, Findings = [], Paths = [], Error: error = "" }) {
  if (!Verdict) return h("p", { class: "cause" }, badge("warn", "Not checked"), " ", prose(error));
  const isDenied = (/** @type {string} */ flow) =>
    Findings.some(({ Code, Cause }) => Code?.startsWith("policy-denies") && Cause.startsWith(`${flow}:`));
  const probes = Paths.flatMap(({ Trace, Packets }) => {
    // Policies and firewalls often block ping, so its result matters only if no port was probed.
    const ports = Packets.filter((each) => each.Flow !== "icmp");
    return (ports.length ? ports : Packets).map((each) => hops(Trace.To.Address, each, isDenied(each.Flow)));
  });
  const isUntested = Verdict.State === "doubt" && !Paths.some(({ Packets }) => Packets.some((each) => each.Sent));
  const outcome = isUntested ? badge("warn", "Not checked") : badge(...OUTCOMES[Verdict.State]);
  return [
    h("p", { class: "cause" }, outcome, " ", prose(withNames(Verdict.Text))),
    Findings.length > 0 &&
      h(
        "ul",
        { class: "findings" },
        rootCauses(Findings).map((found) => finding({ ...found, Seen: withNames(found.Seen) }, Findings)),
      ),
    probes,
  ];
}

/** List the interfaces on the path, and mark where probes or replies were lost. @param {string} address @param {Probes} probes @param {boolean} isDenied */
function hops(address, { Flow, Sent, Answered, Hops, Verdict }, isDenied) {
  const isLost = Answered < Sent && Verdict.State !== "ok"; // a UDP server need not reply
  const firstWithoutProbes = Hops.findIndex((hop) => !hop.There);
  const lastWithoutReplies = Hops.findLastIndex((hop) => !hop.Back);
  const items = Hops.map(({ Host, Place, There, Back }) =>
    h(
      "li",
      { class: There ? "ok" : "quiet" },
      `${withNames(Place)} on ${Host}`,
      h("small", {}, `${plural(There, "probe")}, ${Back} answered`),
    ),
  );
  const stop = (/** @type {number} */ index, /** @type {string} */ text) =>
    items.splice(index, 0, h("li", { class: "bad" }, h("b", {}, text)));
  if (isLost && isDenied)
    stop(firstWithoutProbes < 0 ? Hops.length : firstWithoutProbes, "Network policy dropped the probes");
  else if (isLost && firstWithoutProbes >= 0) stop(firstWithoutProbes, "The probes stopped here");
  else if (isLost && lastWithoutReplies >= 0) {
    stop(
      lastWithoutReplies + 1,
      lastWithoutReplies === Hops.length - 1 ? "The server did not reply" : "The replies stopped here",
    );
  }
  const server = data.addresses.get(address)?.name ?? address;
  return [
    hint(`${Flow} to ${server}: ${Answered} of ${Sent} probes answered`),
    !isDenied && hint(prose(withNames(Verdict.Cause ?? Verdict.Text))),
    h("ol", { class: "hops" }, items),
  ];
}
