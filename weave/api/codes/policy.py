"""The codes for network policy."""

from weave.api.diagnosis.findings import Basis, Failure, Note, Pass, Risk

POLICY_BLOCKS_DNS = Risk(
    "policy-blocks-dns",
    "names",
    "network policy blocks DNS queries from {client} to {server} (udp/53): {policies}",
    remedy="allow udp/53 in an egress rule",
    basis=Basis.INFERRED,
)
SELECTOR_UNMATCHED = Risk(
    "selector-unmatched",
    "selector",
    "{selector} in policy {policy} matches no container or node",
    remedy="if that is not intended, correct its labels",
    basis=Basis.INFERRED,
)
MORE_SELECTORS_UNMATCHED = Risk(
    "more-selectors-unmatched",
    "selector",
    "selectors that match no container or node: {more} more",
    basis=Basis.INFERRED,
)
POLICY_ALLOWS = Pass("policy-allows", "policy", "{flow}: the {direction} rules on this host allow the packet")
POLICY_DENIES = Failure(
    "policy-denies",
    "policy",
    "{flow}: {direction} is denied: {error}",
    remedy="to allow the connection, change the policy. To show the matching rules, run",
    fix_command="weave policy trace {request}",
    basis=Basis.INFERRED,
)
NPC_UNRESPONSIVE = Risk(
    "npc-unresponsive", "policy", "cannot query weave-npc on this host: {error}", basis=Basis.NOT_TESTED
)
POLICY_DENIES_CONNECTION = Failure(
    "policy-denies-connection",
    "policy",
    "{port}: {reason}",
    remedy="to allow the connection, change the policy; `weave policy trace` shows the matching rules",
    basis=Basis.INFERRED,
    meaning="`weave trace` found that network policy denies the connection",
)
POLICY_ALLOWS_CONNECTION = Pass(
    "policy-allows-connection", "policy", "{port} is allowed; `weave policy trace` shows why"
)
NPC_TIMED_OUT = Risk(
    "npc-timed-out",
    "policy",
    "network policy was not checked, because weave-npc did not respond in time",
    remedy="try again; if the timeout repeats, check the load of this host and the log of weave-npc",
    basis=Basis.NOT_TESTED,
)
NPC_NOT_ENFORCING = Failure(
    "npc-not-enforcing",
    "policy",
    "weave-npc cannot enforce the policies on this host: {error}",
    remedy="fix what `weave policy status` reports",
)
POLICY_RULES_MISSING = Failure(
    "policy-rules-missing",
    "policy",
    "this host expects weave-npc, but weave-npc does not respond and has no rules loaded, so all containers are open",
    remedy="start weave-npc; on Kubernetes, read the log of the container weave-npc",
)
POLICIES_NOT_READ = Risk(
    "policies-not-read",
    "policy",
    "weave-npc cannot read all policies, so the rules in force may be out of date: {error}",
    remedy="fix what `weave policy status` reports",
)
POLICY_OVERRIDDEN = Failure(
    "policy-overridden",
    "policy",
    "a policy is defined twice, and only the later definition is enforced: {overrides}",
    remedy="move backup copies out of the policy directory, or rename one policy",
)
POLICY_REMOVAL_HELD = Risk(
    "policy-removal-held",
    "policy",
    "the removal of {objects} is held back, because the policy directory is changing or has a rejected file",
    remedy="finish the deployment, and fix what `weave policy status` reports",
)
HTTP_PROXY_DOWN = Risk(
    "http-proxy-down",
    "policy",
    "HTTP rules allow no requests: {error}",
    remedy="to see whether the HTTP proxy has started, run",
    fix_command="weave policy status",
)
HTTP_PROXY_PRIVILEGED = Risk(
    "http-proxy-privileged",
    "policy",
    "haproxy parses untrusted requests as root, because its container or service lacks the capabilities SETUID, "
    "SETGID and SYS_CHROOT",
    remedy="apply the current manifests, and recreate the http-proxy pods",
)
POLICY_HAS_PROBLEMS = Risk(
    "policy-has-problems",
    "policy",
    "parts of {policies} are invalid, or may not match as intended",
    remedy="fix what `weave policy status` reports",
)
POLICY_LABEL_INVALID = Failure(
    "policy-label-invalid",
    "policy",
    "{container} is blocked by an invalid policy label: {error}",
    remedy="correct the label, and recreate the container",
)
POLICY_LABEL_NOT_ENFORCED = Failure(
    "policy-label-not-enforced",
    "policy",
    "the label {label} of {container} has no effect: {reason}",
    remedy="run the container in a weave network, with its own network namespace",
    basis=Basis.INFERRED,
)
POLICY_LABEL_NOT_ATTACHED = Failure(
    "policy-label-not-attached",
    "policy",
    "the label {label} of {container} has no effect, because the container was attached without that label",
    remedy="repeat `weave attach` with the container's name, or with --label {label}=...",
)
POLICY_BYPASSED_BY_INTERFACE = Failure(
    "policy-bypassed-by-interface",
    "policy",
    "{policies} selects {container}, but weave cannot enforce policy on its interface {interface} ({kind})",
    remedy="disconnect the container from the network of {interface}, or use a network of the `bridge` driver",
    basis=Basis.INFERRED,
)
POLICY_BYPASSED_BY_PORT = Risk(
    "policy-bypassed-by-port",
    "policy",
    "{policy} denies {client} access to {port} of {container}, but that port is published, and no selector matches a "
    "client behind docker-proxy or SNAT",
    remedy="list the allowed clients of {container} instead, or restrict the egress of {client}",
    basis=Basis.INFERRED,
)
POLICY_MISSES_NAMESPACE = Risk(
    "policy-misses-namespace",
    "policy",
    "{policy} does not apply to {container}, because a label of the container or its image puts it in the namespace "
    "{namespace}",
    remedy="if that is not intended, override the label weave.local/namespace or io.kubernetes.pod.namespace with an "
    "empty value",
    basis=Basis.INFERRED,
)
POLICY_NAMESPACE_FROM_IMAGE = Risk(
    "policy-namespace-from-image",
    "policy",
    "the image of {container} has the label {label} for the namespace {namespace}; weave ignores an image's value "
    "when a container starts, and applies the policies of {intended}",
    remedy="remove the label {label} from the image; to keep the namespace, set the label on the container",
    basis=Basis.INFERRED,
)
POLICY_NOT_ENFORCED = Failure(
    "policy-not-enforced",
    "policy",
    "{policies} matches the labels of {container}, but weave cannot enforce policy on that container: it uses "
    "{networks}, and no weave network",
    remedy="run the container in a weave network, or change its labels",
    basis=Basis.INFERRED,
)
POLICY_MISSES_SHARED_NETNS = Failure(
    "policy-misses-shared-netns",
    "policy",
    "{policies} matches the labels of {container}, but does not apply to it: it shares the network namespace of "
    "{owner}, whose labels decide",
    remedy="move the labels to {owner}, or give {container} its own network",
    basis=Basis.INFERRED,
)
POLICY_LABELS_NOT_ON_POD = Risk(
    "policy-labels-not-on-pod",
    "policy",
    "{policies} applies to the Podman pod {pod} only through a container's labels, which take effect about a second "
    "after that container joins the running pod",
    remedy="put the labels on the pod itself",
    basis=Basis.INFERRED,
)
POLICY_COVERAGE_NOT_CHECKED = Risk(
    "policy-coverage-not-checked",
    "policy",
    "cannot check whether policy governs all containers that it selects: {error}",
    basis=Basis.NOT_TESTED,
)
PUBLISHED_PORT_CLOSED = Note(
    "published-port-closed",
    "policy",
    "{policies} closes the published port {ports} of {container} to external clients that no rule allows{proxy}",
    remedy="to open the port to all clients, add this ingress rule to a {kind} that selects {container}: {rule}",
)
PUBLISHED_PORT_CLOSED_BY_LABEL = Note(
    "published-port-closed-by-label",
    "policy",
    "the label {kind} closes the published port {ports} of {container} to external clients that it does not "
    "list{proxy}",
    remedy="to open the port to all clients, add this entry to the label: {rule}",
)
PUBLISHED_PORT_DENIED = Note(
    "published-port-denied",
    "policy",
    "a deny rule of {policies} closes the published port {ports} of {container} to the addresses that it lists{proxy}",
    remedy="to open the port to all clients, exclude the port from that rule",
)
PUBLISHED_PORT_FORWARDED = Pass(
    "published-port-forwarded",
    "published",
    "{frontend} is DNATed to port {port} of {container}; policy sees the client {client}",
)
PUBLISHED_PORT_PROXIED = Pass(
    "published-port-proxied",
    "published",
    "docker-proxy forwards {frontend} to port {port} of {container}; policy sees an unknown client",
)
POLICY_SET_UNKNOWN = Failure(
    "policy-set-unknown",
    "policy",
    "this host admits no container, because it has not received the network's policies since it joined or lost its "
    "state",
    remedy="connect this host to another host of the network; after the loss of all hosts, restore each missing host, "
    "or remove it with `weave rmpeer`; to run without policy, run `weave-npc --wipe`",
)
POLICY_SET_NOT_ENFORCED = Failure(
    "policy-set-not-enforced",
    "policy",
    "weave-npc does not enforce version {version} of the network's policies",
    remedy="fix what `weave policy status` reports; after an upgrade, restart weave-npc",
)
POLICY_EDIT_LOST = Risk(
    "policy-edit-lost",
    "policy",
    "{policy} was changed on two hosts at once: the edit on {winner} is in force, and the {edit} on {loser} is not",
    remedy="`weave policy get` shows both; apply the correct version, or remove the policy",
)
POLICY_CHANGE_MISSED = Failure(
    "policy-change-missed",
    "policy",
    "{remote} has missed a policy change, so new connections with the containers that the change selects are held: "
    "{addresses}",
    remedy="reconnect {remote}, and fix what `weave policy status` reports there; if that host is gone, remove it with "
    "`weave rmpeer`",
)
POLICY_KEPT_LOCALLY = Risk(
    "policy-kept-locally",
    "policy",
    "this host keeps {policies} for its containers, from before it joined or before another host's edit; a connection "
    "must also pass the network's policies",
    remedy="on this host, `weave policy get local:NAME` prints a local policy; apply it under a name of its own if you "
    "need it, and then run `weave policy rm local:NAME`",
)
POLICY_WIPED = Failure(
    "policy-wiped",
    "policy",
    "this host has policies, but does not enforce them since `weave-npc --wipe`",
    remedy="to enforce them again, run `weave-npc --resume`",
)
POLICY_LABEL_MISSPELLED = Risk(
    "policy-label-misspelled",
    "policy",
    "the label {key} of container {container} is misspelled; a container that starts with it, and without {intended}, "
    "has an empty {intended}, which allows nothing",
    remedy="if you meant {intended}, correct the label and recreate the container",
)
POLICY_FILE_MISSING = Risk(
    "policy-file-missing",
    "policy",
    "{policies} in this host's files selects {containers} on {remote}, but files apply only to their own host, and no "
    "policy restricts that traffic on {remote}",
    remedy="to enforce the file on all hosts, run `weave policy apply FILE`",
)
POLICY_FILES_CONFLICT = Failure(
    "policy-files-conflict",
    "policy",
    "policy files contradict each other, so a change is not in force: {conflicts}",
    remedy="move backup copies out of the policy directory, or rename one policy",
)
POLICY_ALSO_IN_FILE = Risk(
    "policy-also-in-file",
    "policy",
    "this host's files and the network define {policies} differently, and a connection must pass both definitions",
    remedy="delete the file if the network's policy has replaced it, or rename one policy",
)
