"""Explain why the container that a user has named is not on the weave network. No I/O."""

from collections.abc import Collection, Iterator, Sequence
from dataclasses import replace

from weave.api import codes
from weave.api.diagnosis.findings import ContainerRef, Finding, Host
from weave.api.monitoring.workloads import compose_workload_of
from weave.diagnosis.findings.policy_coverage import list_containers_outside_weave
from weave.model.containers.labels import compose_service_of
from weave.model.containers.runtime_containers import RuntimeContainer


def absent_container_findings(
    host: Host,
    name: str,
    containers: Sequence[RuntimeContainer],
    attached_ids: Collection[str],
    failures: Sequence[Finding] = (),
) -> Iterator[Finding]:
    """Yield a finding for each stopped or unattached container with a name, a Compose service or a PROJECT/SERVICE."""
    outside = {
        container.container_id: networks
        for container, networks in list_containers_outside_weave(containers, attached_ids)
    }
    failed = {failure.container.container_id: failure for failure in failures if failure.container is not None}
    for container in (container for container in containers if _has_name(container, name)):
        networks = outside.get(container.container_id)
        is_detached = container.networking.uses_weave_driver and container.container_id not in attached_ids
        if container.container_id in failed:  # the user has asked for this container, so its age is no excuse
            yield replace(failed[container.container_id], qualifiers=frozenset())
        elif not container.is_running or is_detached:
            stopped = codes.CONTAINER_NOT_RUNNING.finding(host, container=container.name, status=container.status)
            workload = compose_workload_of(container.labels)
            yield replace(stopped, container=ContainerRef(container.container_id, container.name, workload))
        elif networks is not None:
            yield codes.CONTAINER_OUTSIDE_WEAVE.finding(host, container=container.name, networks=networks)


def _has_name(container: RuntimeContainer, name: str) -> bool:
    compose = compose_service_of(container.labels)
    return name == container.name or (compose is not None and name in (compose[1], "/".join(compose)))
