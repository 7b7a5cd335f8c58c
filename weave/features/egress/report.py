"""Build the report of the egress IPs and their containers. No I/O."""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping, Sequence

from weave.addresses import IPAddress
from weave.api.egress import LABEL, EgressReport, EgressRule
from weave.api.text.ids import short_id
from weave.features.egress.state import EgressClient, address_sort_key
from weave.names import PeerName


def egress_reports(
    rules: Iterable[EgressRule],
    clients: Sequence[EgressClient],
    owner_of: Callable[[IPAddress], PeerName | None],
    nicknames: Mapping[PeerName, str],
    me: PeerName,
    outdated: Collection[PeerName] = (),
    bypassing: Collection[str] = (),
    has_default_route: Callable[[str], bool] = lambda _container: True,
) -> list[EgressReport]:
    """Return a report for each egress IP, sorted by address.

    `outdated` are the hosts whose router is too old to support egress IPs. `bypassing` are the containers whose default
    route does not use the weave interface. A Docker or Podman container without any is internal on purpose.
    """

    def name(peer: PeerName) -> str:
        return nicknames.get(peer) or peer

    def problems(owner: PeerName | None, users: Sequence[EgressClient]) -> Iterator[str]:
        if owner is None and users:
            yield "no host owns this egress IP, so the outbound traffic of its containers is dropped"
        for host in sorted({client.endpoint.peer or me for client in users} & {*outdated}):
            yield f"containers on {name(host)} do not use this egress IP; upgrade weave on {name(host)}"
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

    selectors = {rule.egress_ip: [member.text for member in rule.selectors] for rule in rules}
    reports = []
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
                    "Problems": list(problems(owner, users)),
                }
            )
        )
    return reports


def duplicate_selector_warnings(rule: EgressRule, rules: Iterable[EgressRule]) -> Iterator[str]:
    """Yield a warning for each selector of `rule` that is also in another rule of the same IP version."""
    for other in rules:
        if other.egress_ip != rule.egress_ip and other.egress_ip.version == rule.egress_ip.version:
            winner = min(rule.egress_ip, other.egress_ip, key=address_sort_key)
            yield from (
                f"the rule for {other.egress_ip} also has the selector {selector.text}, so the selected containers "
                f"use the lower egress IP, {winner}; remove the selector from one rule"
                for selector in rule.selectors
                if any(
                    (selector.labels, selector.subnet) == (member.labels, member.subnet) for member in other.selectors
                )
            )
