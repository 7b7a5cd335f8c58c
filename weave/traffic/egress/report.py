"""Build the report of the egress IPs and their containers. No I/O."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from weave.api.text.ids import short_id
from weave.api.traffic.egress import LABEL, EgressReport, EgressRule
from weave.controllers.hosts.nicknames import HostMatch
from weave.mesh.views import PeerView
from weave.model.addresses import IPAddress
from weave.model.names import PeerName
from weave.traffic.egress.state import EgressClient, address_sort_key, rule_precedence


def egress_reports(
    rules: Iterable[EgressRule],
    clients: Sequence[EgressClient],
    owner_of: Callable[[IPAddress], PeerName | None],
    nicknames: Mapping[PeerName, str],
    me: PeerName,
    bypassing: Collection[str] = (),
    has_default_route: Callable[[str], bool] = lambda _container: True,
) -> list[EgressReport]:
    """Return a report for each egress IP, sorted by address.

    `owner_of` returns the owner of an egress IP, or the host of a rule with `--via` while that host is up.
    `bypassing` are the containers whose default route does not use the weave interface. A Docker or Podman container
    without any is internal on purpose.
    """

    def name(peer: PeerName) -> str:
        return nicknames.get(peer) or peer

    def problems(owner: PeerName | None, users: Sequence[EgressClient], via_host: str) -> Iterator[str]:
        if owner is None and via_host:
            yield f"the host {via_host} is unreachable, so the outbound traffic of the selected containers is dropped"
        elif owner is None and users:
            yield "no host owns this egress IP, so the outbound traffic of its containers is dropped"
        outbound = {
            client.endpoint.container
            for client in users
            if not client.endpoint.network_name
            or client.address.version == 6
            or has_default_route(client.endpoint.container)
        }
        for container in sorted(outbound & {*bypassing}):
            yield (
                f"{short_id(container)} does not send outside through this network, so not by this address; attach "
                "it with `weave attach --default-route`"
            )  # released output of `weave egress ls`

    rules = tuple(rules)
    selectors = {rule.egress_ip: [member.text for member in rule.selectors] for rule in rules}
    via_hosts = {rule.egress_ip: rule.via_host for rule in rules if rule.via_host}
    reports = list[EgressReport]()
    for address in sorted(
        selectors.keys() | {client.egress_ip for client in clients if client.egress_ip}, key=address_sort_key
    ):
        users = [client for client in clients if client.egress_ip == address]
        owner = owner_of(address)
        labelled = [LABEL] if any(LABEL in client.endpoint.labels for client in users) else []
        reports.append(
            EgressReport(
                {
                    "Address": str(address),
                    "From": [*selectors.get(address, ()), *labelled],
                    "Holder": "" if owner is None else name(owner),
                    "Clients": [
                        {
                            "ContainerID": client.endpoint.container,
                            "Address": str(client.address.ip),
                            "NickName": name(client.endpoint.peer or me),
                        }
                        for client in sorted(users, key=lambda client: address_sort_key(client.address.ip))
                    ],
                    "Problems": list(problems(owner, users, via_hosts.get(address, ""))),
                }
            )
        )
        if address in via_hosts:
            reports[-1]["Via"] = via_hosts[address]
    return reports


def via_host_warnings(peers: Iterable[PeerView], capability: str, via_host: str, match: HostMatch) -> list[str]:
    """Return a warning if the host of a rule with `--via` is ambiguous, or refuses that role."""
    if match.is_ambiguous:
        return [
            f"several hosts have the nickname {via_host}, so none of them forwards; rename one with "
            "`weave config set nickname NAME`"
        ]
    return [
        f"the router on {via_host} runs with --no-via, so the outbound traffic of the selected containers is dropped; "
        "choose another host, or run `weave config unset no-via` there"
        for peer in peers
        if peer.name == match.peer and peer.features.get(capability) is False
    ]


def duplicate_selector_warnings(rule: EgressRule, rules: Iterable[EgressRule]) -> Iterator[str]:
    """Yield a warning for each selector of `rule` that is also in another rule for the same IP version."""
    for other in rules:
        shares_version = rule.via_host or other.via_host or other.egress_ip.version == rule.egress_ip.version
        if other.display_name != rule.display_name and shares_version:
            winner = min(rule, other, key=rule_precedence)
            source = (
                f"the address of {winner.via_host}" if winner.via_host else f"the lower egress IP, {winner.egress_ip}"
            )
            yield from (
                f"the rule for {other.display_name} also has the selector {selector.text}, so the selected containers "
                f"use {source}; remove the selector from one rule"
                for selector in rule.selectors
                if any(
                    (selector.labels, selector.subnet) == (member.labels, member.subnet) for member in other.selectors
                )
            )
