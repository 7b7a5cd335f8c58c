"""Find the traffic of Docker and Podman containers that network policy cannot govern, or that it closes. No I/O."""

from collections.abc import Collection, Iterable, Iterator, Mapping, Sequence
from dataclasses import replace
from typing import Any

from weave.api import codes
from weave.api.control import ContainerAttachment
from weave.api.diagnosis.findings import Finding, Host, Qualifier
from weave.api.diagnosis.ignored_labels import find_ignored_keys, ignored_label_finding
from weave.api.text.formatting import abbreviate_list
from weave.diagnosis.status import RouterStatus
from weave.diagnosis.trace.endpoints import TraceEndpoint, named_endpoint_at
from weave.model.addresses import ip_address
from weave.model.containers.policy_labels import ALLOW_LABEL, read_policy_labels
from weave.model.containers.runtime_containers import RuntimeContainer
from weave.netlink.replies import NetworkDevice

MAX_LISTED = 3
"""The maximum number of policies, networks or ports that one finding names."""


def select_ungoverned_links(links: Iterable[NetworkDevice], governed_names: Collection[str]) -> list[NetworkDevice]:
    """Return the interfaces through which packets leave a container's network namespace without passing policy.

    These are NICs, and devices whose peer or parent is in another namespace. A tunnel that the container has created
    sends its packets through another interface. The ports of a bridge in the container connect nested containers.
    """
    return [
        link
        for link in links
        if link.is_up
        and not link.is_loopback
        and link.name not in governed_names
        and (not link.kind or link.peer_nsid is not None)
        and not (link.kind == "veth" and link.master)
    ]


def ungoverned_link_findings(
    host: Host, container: str, links: Iterable[NetworkDevice], policies: Sequence[str]
) -> Iterator[Finding]:
    """Yield a finding for each ungoverned interface of a container, if any of `policies` selects the container."""
    for link in links if policies else ():
        yield codes.POLICY_BYPASSED_BY_INTERFACE.finding(
            host,
            container=container,
            interface=link.name,
            kind=link.kind or "NIC",
            policies=abbreviate_list(policies, MAX_LISTED),
        )


def list_containers_outside_weave(
    containers: Sequence[RuntimeContainer], attached_ids: Collection[str]
) -> Iterator[tuple[RuntimeContainer, str]]:
    """Yield each container that has connectivity but no weave interface, with a description of its networks.

    In a restart loop, Docker may list a container of a weave network as running while it has no interface at all.
    """
    by_id = {container.container_id: container for container in containers}
    for container in containers:
        owner = by_id.get(container.networking.netns_owner, container)
        names = owner.networking.network_names
        if owner.container_id in attached_ids or container.container_id in attached_ids:
            continue
        if owner.networking.uses_weave_driver:
            continue
        if owner.networking.uses_host_network:
            yield container, "the host's network"
        elif names:
            yield container, f"the network{'s' * (len(names) > 1)} {abbreviate_list(names, MAX_LISTED)}"


def outside_weave_finding(host: Host, container: RuntimeContainer, networks: str, policies: Sequence[str]) -> Finding:
    """Return the finding for a container that `policies` select, but that has no weave interface."""
    return codes.POLICY_NOT_ENFORCED.finding(
        host, container=container.name, networks=networks, policies=abbreviate_list(policies, MAX_LISTED)
    ).affecting(container.container_id)


def list_sidecars(
    containers: Sequence[RuntimeContainer], attached_ids: Collection[str]
) -> Iterator[tuple[RuntimeContainer, RuntimeContainer]]:
    """Yield each container that shares the network namespace of an attached container, with that owner."""
    owners = {container.container_id: container for container in containers if container.container_id in attached_ids}
    for container in containers:
        if owner := owners.get(container.networking.netns_owner):
            yield container, owner


def sidecar_finding(host: Host, sidecar: RuntimeContainer, owner: RuntimeContainer, policies: Sequence[str]) -> Finding:
    """Return the finding for `policies` that select a sidecar, but not the owner of its network namespace."""
    return codes.POLICY_MISSES_SHARED_NETNS.finding(
        host, container=sidecar.name, owner=owner.name, policies=abbreviate_list(policies, MAX_LISTED)
    ).affecting(sidecar.container_id)


def pod_label_findings(host: Host, pod: RuntimeContainer, policies: Sequence[str]) -> Iterator[Finding]:
    """Yield a finding for the `policies` and policy labels that apply to a Podman pod only through its containers."""
    labels = read_policy_labels(pod.labels).keys() - read_policy_labels(pod.pod_labels or {}).keys()
    if names := [*policies, *sorted(labels)]:
        yield codes.POLICY_LABELS_NOT_ON_POD.finding(host, pod=pod.name, policies=abbreviate_list(names, MAX_LISTED))


def ineffective_label_findings(
    host: Host, containers: Sequence[RuntimeContainer], attachments: Sequence[ContainerAttachment]
) -> Iterator[Finding]:
    """Yield a finding for each policy label that the container's weave interface does not have, mistyped or not."""
    in_force: dict[str, dict[str, str]] = {}
    reported: set[tuple[str, str]] = set()
    for attachment in attachments:
        reported.update((attachment.container, key) for key in find_ignored_keys(attachment.all_labels))
        in_force.setdefault(attachment.container, {}).update(read_policy_labels(attachment.labels))
    for container in containers:
        for key in find_ignored_keys(container.labels):
            if (container.container_id, key) not in reported:
                yield ignored_label_finding(host, container.name, key)
        if container.container_id in in_force:  # an attachment may override the text on purpose
            enforced = in_force[container.container_id]
            for label in sorted(read_policy_labels(container.labels).keys() - enforced.keys()):
                missing = codes.POLICY_LABEL_NOT_ATTACHED.finding(host, label=label, container=container.name)
                yield missing.affecting(container.container_id)
    for container, networks in list_containers_outside_weave(containers, in_force):
        yield from _label_findings(host, container, {}, f"the container uses {networks}, and no weave network")
    for sidecar, owner in list_sidecars(containers, in_force):
        reason = f"the container shares the network namespace of {owner.name}"
        yield from _label_findings(host, sidecar, in_force[owner.container_id], reason)


def _label_findings(
    host: Host, container: RuntimeContainer, in_force: Mapping[str, str], reason: str
) -> Iterator[Finding]:
    for label, text in read_policy_labels(container.labels).items():
        if in_force.get(label) != text:
            ignored = codes.POLICY_LABEL_NOT_ENFORCED.finding(
                host, label=label, container=container.name, reason=reason
            )
            yield ignored.affecting(container.container_id)


def denied_named_client_finding(
    status: RouterStatus, server: TraceEndpoint, flows: Sequence[str], denial: Mapping[str, str]
) -> Finding:
    """Return the warning for an entry of weave-npc's response to `GET /policy/named`."""
    client = named_endpoint_at(status, ip_address(denial["client"]))
    finding = codes.POLICY_DENIES.finding(
        status.host,
        flow=f"{flows[0]} from {client.display_name} to {server.display_name}",
        direction=denial["direction"],
        error=denial["policy"],
        request=f"{client.address} {server.address} {flows[0]}",
    )
    listed = abbreviate_list(flows, MAX_LISTED)
    evidence = f"a policy label names this connection, and {server.display_name} listens only on {listed}"
    return replace(finding, evidence=evidence).qualified(Qualifier.UNCONFIRMED)


def closed_port_finding(host: Host, container: RuntimeContainer, closed: Mapping[str, Any]) -> Finding:
    """Return the note for an entry of weave-npc's response to `GET /policy/closed`."""
    mappings = {
        f"{port.host_port}:{port.container_port}/{port.protocol}": None
        for port in sorted(container.networking.published_ports, key=lambda port: port.host_port)
        if f"{port.protocol}/{port.container_port}" in closed["ports"]
    }
    finding_type = codes.PUBLISHED_PORT_CLOSED if closed["rule"] else codes.PUBLISHED_PORT_DENIED
    if closed["kind"] == ALLOW_LABEL:
        finding_type = codes.PUBLISHED_PORT_CLOSED_BY_LABEL
    return finding_type.finding(
        host,
        container=container.name,
        ports=abbreviate_list(list(mappings), MAX_LISTED),
        policies=abbreviate_list(closed["policies"], MAX_LISTED),
        proxy=", and to all clients of docker-proxy" if container.networking.has_userland_proxy else "",
        kind=closed["kind"],
        rule=closed["rule"],
    )
