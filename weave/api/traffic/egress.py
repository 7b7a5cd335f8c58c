"""Parse egress rules from commands and container labels, and report the rules as JSON or as a table."""

from collections.abc import Sequence
from dataclasses import dataclass
from typing import NotRequired, TypedDict

from weave.api.text.formatting import align_columns
from weave.api.text.ids import short_id
from weave.api.traffic.vip import ANY_OWNER, VipOwnerPolicy, check_vip, invalid_vip_error, parse_nicknames
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPNetwork, parse_address, parse_network
from weave.model.containers.labels import Labels, parse_labels

LABEL = "weave.network/egress"
"""The container label, and the pod or namespace annotation, that sets an egress IP."""
MAX_SELECTORS = 32
MAX_SELECTOR_CHARACTERS = 600
_LABELLED = "label:"


@dataclass(frozen=True, slots=True)
class EgressSelector:
    """Selects containers by label or by subnet."""

    text: str
    labels: Labels
    subnet: IPNetwork | None = None

    def selects(self, labels: Labels, addresses: Sequence[IPAddress]) -> bool:
        """Return whether this selector matches a container with these labels and IPs."""
        if self.subnet is not None:
            return any(address in self.subnet for address in addresses)
        return self.labels.items() <= labels.items()


@dataclass(frozen=True, slots=True)
class EgressRule:
    """Assigns an egress IP to the containers that match any of the selectors."""

    egress_ip: IPAddress
    """With `via_host`, only the key of the rule: an address that no host can own."""
    selectors: tuple[EgressSelector, ...]
    owner_policy: VipOwnerPolicy = ANY_OWNER
    via_host: str = ""
    """The lower-case nickname of the host that masquerades the containers to its own address."""

    @property
    def display_name(self) -> str:
        """Return the egress IP, or the option that names the host."""
        return f"--via {self.via_host}" if self.via_host else str(self.egress_ip)

    def selects(self, labels: Labels, addresses: Sequence[IPAddress]) -> bool:
        """Return whether this egress rule applies to a container with these labels and IPs."""
        return any(member.selects(labels, addresses) for member in self.selectors)


class EgressClientReport(TypedDict):
    """A container whose outbound traffic is SNATed to the egress IP."""

    ContainerID: str
    Address: str
    NickName: str
    """The nickname of the container's host."""


class EgressReport(TypedDict):
    """One egress IP and its containers."""

    Address: str
    From: list[str]
    """The selectors of the rule, and `weave.network/egress` if containers request the egress IP by that label."""
    Holder: str
    """The nickname of the owner; empty if there is no owner, and outbound traffic is dropped."""
    Clients: list[EgressClientReport]
    Problems: list[str]
    Via: NotRequired[str]
    """The host of `--via`. `Address` is then only the key of the rule, and no packet has that address."""


def parse_selector(text: str) -> EgressSelector:
    """Parse a selector, `label:app=bank` or a subnet; raise `LocalError` for anything else."""
    if len(text) <= MAX_SELECTOR_CHARACTERS and text.startswith(_LABELLED):
        return EgressSelector(text, parse_labels(text.removeprefix(_LABELLED).split(",")))
    try:
        subnet = parse_network(text[:MAX_SELECTOR_CHARACTERS])
    except LocalError as exc:
        raise LocalError(
            f"{text[:80]!r} is not a valid container selector; use label:app=bank, or a subnet such as 10.32.2.0/24"
        ) from exc
    return EgressSelector(str(subnet), {}, subnet)


def parse_selectors(members: Sequence[str]) -> tuple[EgressSelector, ...]:
    """Parse the values of `--from`; raise `LocalError` if they are invalid."""
    if not 1 <= len(members) <= MAX_SELECTORS:
        raise LocalError(f"the egress rule has {len(members)} selectors; specify 1 to {MAX_SELECTORS} with --from")
    return tuple(map(parse_selector, dict.fromkeys(members)))


def parse_egress_rule(address: str, members: Sequence[str], owners: VipOwnerPolicy = ANY_OWNER) -> EgressRule:
    """Parse an egress rule; raise `LocalError` if it is invalid."""
    return EgressRule(check_egress_ip(parse_address(address)), parse_selectors(members), owners)


def parse_via_host(text: str) -> str:
    """Return the nickname of `--via` in lower case; raise `LocalError` unless it names exactly one host."""
    nicknames = parse_nicknames([text], "--via")
    if len(nicknames) > 1:
        raise LocalError(f"--via lists {len(nicknames)} hosts, but an egress rule has one; specify one nickname")
    return nicknames[0]


def check_egress_ip(address: IPAddress) -> IPAddress:
    """Return the address; raise `LocalError` if it cannot be an egress IP."""
    if address.is_link_local:
        raise invalid_vip_error(address)
    return check_vip(address)


def encode_egress_label(annotation: str) -> str:
    """Encode comma-separated egress IPs as a label value, with '_' and '-' in place of the forbidden ',' and ':'."""
    addresses = [check_egress_ip(parse_address(word)) for word in annotation.split(",") if word.strip()]
    if len({address.version for address in addresses}) < len(addresses):
        raise LocalError("a container can have only one IPv4 and one IPv6 egress IP")
    return "_".join(address.exploded.replace(":", "-") for address in addresses)


def parse_egress_label(labels: Labels) -> tuple[IPAddress, ...] | None:
    """Return the egress IPs in a container's label; None if the container has no egress label.

    An invalid label gives an empty tuple, so the container's outbound traffic is dropped.
    """
    if LABEL not in labels:
        return None
    try:
        return tuple(check_egress_ip(parse_address(word.replace("-", ":"))) for word in labels[LABEL].split("_"))
    except LocalError:
        return ()


def egress_rule_label(rule: EgressReport) -> str:
    """Return the egress IP of a rule, or `via:HOST`."""
    return f"via:{rule['Via']}" if "Via" in rule else rule["Address"]


def render_egress_rules(rules: Sequence[EgressReport]) -> str:
    """Render the egress IPs and their containers as tables."""
    if not rules:
        return "no egress rules; `weave egress add --help` shows how to add one\n"
    rows = [
        ("ADDRESS", "FROM", "HOST", "CONTAINERS"),
        *(
            (
                egress_rule_label(rule),
                ",".join(rule["From"]) or "-",
                rule["Holder"] or "none",
                str(len(rule["Clients"])),
            )
            for rule in rules
        ),
    ]
    clients = [
        ("ADDRESS", "CONTAINER", "INSIDE", "HOST"),
        *(
            (egress_rule_label(rule), short_id(client["ContainerID"]), client["Address"], client["NickName"])
            for rule in rules
            for client in rule["Clients"]
        ),
    ]
    problems = [f"{egress_rule_label(rule)}: {problem}" for rule in rules for problem in rule["Problems"]]
    lines = [
        *align_columns(rows),
        "",
        *(align_columns(clients) if len(clients) > 1 else ["no containers are selected yet"]),
    ]
    return "\n".join([*lines, *(["", *problems] if problems else []), ""])
