"""The codes for network policy."""

from weave.api.findings import BROKEN, WARNING, FindingType

POLICY_BLOCKS_DNS = FindingType(
    "policy-blocks-dns",
    "names",
    WARNING,
    "network policy blocks DNS queries from {client} to {server} (udp/53): {policies}",
    remedy="allow udp/53 in an egress rule",
)
SELECTOR_UNMATCHED = FindingType(
    "selector-unmatched",
    "selector",
    WARNING,
    "{selector} in policy {policy} matches no container or node",
    remedy="if that is not intended, correct its labels",
)
MORE_SELECTORS_UNMATCHED = FindingType(
    "more-selectors-unmatched", "selector", WARNING, "{more} more selectors match no container or node"
)
POLICY_ALLOWS = FindingType(
    "policy-allows", "policy", "ok", "{flow}: the {direction} rules on this host allow the packet"
)
POLICY_DENIES = FindingType(
    "policy-denies",
    "policy",
    BROKEN,
    "{flow}: {direction} is denied: {error}",
    remedy="to allow the connection, change the policy. To show the matching rules, run",
    fix_command="weave policy trace {request}",
)
NPC_UNRESPONSIVE = FindingType("npc-unresponsive", "policy", WARNING, "cannot query weave-npc on this host: {error}")
POLICY_DENIES_CONNECTION = FindingType("policy-denies-connection", "policy", BROKEN, "{port}: {reason}")
POLICY_ALLOWS_CONNECTION = FindingType(
    "policy-allows-connection", "policy", "ok", "{port} is allowed; `weave policy trace` shows why"
)
NPC_TIMED_OUT = FindingType(
    "npc-timed-out",
    "policy",
    WARNING,
    "network policy was not checked, because weave-npc did not respond in time",
    remedy="try again; if the timeout repeats, check the load of this host and the log of weave-npc",
)
