// Small elements that several views use.

import { h } from "./dom.js";
import { plural } from "./format.js";
import { data, nameOf } from "./model.js";
import { href, navigate, param, redraw } from "./route.js";

const MAX_SYMPTOMS = 3;
const COPIED_MS = 1500;
/** @type {Record<Finding["State"], [Tone, string]>} */
const SEVERITIES = {
  broken: ["bad", "Problem"],
  doubt: ["warn", "Warning"],
  note: ["quiet", "Note"],
};
let copied = "";

/** @param {Tone} tone @param {string} text */
export function badge(tone, text) {
  return h("span", { class: `badge ${tone}` }, text);
}

/** Return a link that opens the details panel. @param {string} key */
export function link(key, text = nameOf(key)) {
  return h("a", { href: href({ select: key, to: "" }) }, text);
}

/** Return a link to the connections between two ends on one port. @param {Summary} summary */
export function pairLink({ from, to, first }) {
  return h("a", { href: href({ select: from, to, port: first.port }) }, `${nameOf(from)} → ${nameOf(to)}`);
}

/** @param {string} title @param {Content[]} content */
export function section(title, ...content) {
  return h("section", { key: title, "aria-label": title }, h("h2", {}, title), content);
}

/** @param {Content[]} content */
export function hint(...content) {
  return h("p", { class: "hint" }, content);
}

/** Return a shell command with a button that copies it. @param {string} text */
export function command(text) {
  const button = { type: "button", "aria-label": `Copy ${text}`, onclick: (/** @type {Event} */ e) => copy(e, text) };
  return h("div", { class: "command" }, h("code", {}, text), h("button", button, copied === text ? "Copied" : "Copy"));
}

/** @param {Event} event @param {string} text */
async function copy(event, text) {
  const code = /** @type {Element} */ (/** @type {Element} */ (event.currentTarget).previousSibling);
  try {
    await navigator.clipboard.writeText(text);
  } catch {
    // Browsers offer the clipboard API only on HTTPS and on localhost.
    getSelection()?.selectAllChildren(code);
    if (!document.execCommand("copy")) return;
  }
  copied = text;
  redraw();
  setTimeout(() => {
    copied = "";
    redraw();
  }, COPIED_MS);
}

/** Render the `quoted` parts of a router's message as code. @param {string} text */
export function prose(text) {
  return text.split("`").map((part, index) => (index % 2 ? h("code", {}, part) : part));
}

/** Return the findings that no other finding explains. @param {Finding[]} findings */
export function rootCauses(findings) {
  return findings.filter((found) => !found.ExplainedBy);
}

/**
 * Return a root cause of `weave check`, with its fix and its symptoms.
 * @param {Finding} found
 * @param {Finding[]} findings all findings of the check
 */
export function finding(found, findings) {
  const symptoms = findings.filter((row) => row.ExplainedBy && row.Fault === found.Fault && row.Cause !== found.Seen);
  const [tone, label] = SEVERITIES[found.State];
  const [, before, quoted] = (!found.Command && /^(.*)`([^`]+)`$/.exec(found.Remedy)) || [];
  const [remedy, fix] = quoted ? [before ?? "", quoted] : [found.Remedy, found.Command];
  const place = found.Host ? ` on ${found.Host}` : "";
  const cause = found.Breakdown?.Summary ?? found.Cause;
  const hosts = Object.entries(found.Breakdown?.Hosts ?? {});
  // The advice about an unreachable peer concerns that peer. Only the command runs on the host of the finding.
  const isAboutPeer = found.Subject === "mesh" && (!fix || remedy.endsWith("run"));
  const fixLabel = `${found.State === "note" ? "Hint" : "Fix"}${isAboutPeer ? "" : place}: `;
  const advice = isAboutPeer && fix ? `${remedy}${place}:` : (remedy || "run").replace(/run$/, "run:");
  return h(
    "li",
    { class: `finding ${tone}` },
    h(
      "p",
      { class: "cause" },
      badge(tone, label),
      " ",
      prose(cause.replace(/^(?=(the|this|no|a|an|all) )./, (first) => first.toUpperCase())),
    ),
    hosts.map(([host, text]) => h("p", {}, h("b", {}, `${host}: `), prose(text))),
    found.Seen && hint("Evidence: ", prose(found.Seen)),
    symptoms.slice(0, MAX_SYMPTOMS).map((row) => hint("Symptom: ", prose(row.Cause))),
    symptoms.length > MAX_SYMPTOMS && hint(`${plural(symptoms.length - MAX_SYMPTOMS, "more symptom")}.`),
    (remedy || fix) && h("p", {}, h("b", {}, fixLabel), prose(advice)),
    fix && command(fix),
    found.Code && hint("Code: ", h("code", {}, found.Code)),
  );
}

/** Return the button that hides allowed connections. */
export function deniedToggle() {
  const isOn = Boolean(param("denied"));
  const onclick = () => navigate({ denied: isOn ? "" : "1", page: "" });
  return h("button", { type: "button", class: "toggle", "aria-pressed": String(isOn), onclick }, "Denied only");
}

/** Return the reasons why the list of connections may be incomplete. */
export function flowGaps() {
  const { Missing = {}, LeftOut = 0, Error: error } = data.flows ?? {};
  const reasons = Object.entries(Missing).map(([host, reason]) => `${host} ${reason}`);
  if (reasons.length > 3)
    reasons.splice(3, reasons.length, `${plural(reasons.length - 3, "more host")} did not report`);
  if (LeftOut) reasons.push(`${plural(LeftOut, "more connection")} did not fit; use the filters of \`weave flows\``);
  if (error) reasons.push(error);
  return (
    reasons.length > 0 && h("p", { class: "gaps" }, "Some connections are missing: ", prose(reasons.join("; ")), ".")
  );
}
