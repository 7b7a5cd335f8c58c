"""Detect the mistakes of running one Compose file on several hosts. No I/O.

* A plain `docker compose up -d` starts every service of the file, and so a second database with an empty volume.
* Compose names a project after its directory, so two unrelated projects can share a network by accident.
"""

from collections.abc import Callable, Collection, Iterable, Iterator
from hashlib import blake2s
from typing import NamedTuple

from weave.api import codes
from weave.api.diagnosis.findings import Finding
from weave.api.traffic.services import ONE_OFF_LABEL
from weave.model.addresses import IPNetwork
from weave.model.containers.labels import HAS_VOLUME, compose_service_of
from weave.model.names import PeerName
from weave.net.model import Endpoint

REPLICAS_LABEL = "weave.replicas"
"""The number of hosts on which a Compose service with a volume is meant to run, or `any`."""
ANY = "any"
DIGEST_BYTES = 4


class ComposeServiceDigests(NamedTuple):
    """A running Compose service, with digests of its configuration."""

    service: str
    config: str
    repository: str
    """The image's name without its tag; empty if unknown."""
    image: str
    command: str


def digest_compose_service(
    service: str, config_hash: str, image: str, image_id: str, command: str
) -> ComposeServiceDigests:
    """Return the digests of a container. `image` is a reference such as `registry:5000/shop:2`, or an image id."""
    path, _, name = image.partition("@")[0].rpartition("/")
    repository = "" if image in image_id else _digest(f"{path}/{name.partition(':')[0]}")
    return ComposeServiceDigests(service, _digest(config_hash), repository, _digest(image + image_id), _digest(command))


def _digest(text: str) -> str:
    return blake2s(text.encode(errors="replace"), digest_size=DIGEST_BYTES).hexdigest()


def find_unrelated_services(
    local: Collection[ComposeServiceDigests], remote: Iterable[ComposeServiceDigests]
) -> list[str]:
    """Return the services that another host runs with a different configuration, except during an image update."""
    unrelated = set()
    for other in remote:
        namesakes = [own for own in local if own.service == other.service]
        if namesakes and not any(own.config == other.config or _is_image_update(own, other) for own in namesakes):
            unrelated.add(other.service)
    return sorted(unrelated)


def _is_image_update(first: ComposeServiceDigests, second: ComposeServiceDigests) -> bool:
    may_share_repository = first.repository == second.repository or not (first.repository and second.repository)
    return first.image != second.image and (may_share_repository or first.command == second.command)


def duplicate_volume_findings(
    endpoints: Iterable[Endpoint], nickname_of: Callable[[PeerName], str]
) -> Iterator[Finding]:
    """Yield a warning for each Compose service with a volume that runs on more hosts of a network than it declares."""
    replicas: dict[tuple[str, str, IPNetwork], list[Endpoint]] = {}
    for endpoint in endpoints:
        workload = compose_service_of(endpoint.labels) if HAS_VOLUME in endpoint.labels else None
        if workload is not None and ONE_OFF_LABEL not in endpoint.labels:
            for address in endpoint.addresses:
                replicas.setdefault((*workload, address.network), []).append(endpoint)
    excess: dict[tuple[str, str], set[PeerName]] = {}
    for (project, service, _), members in replicas.items():
        hosts = {endpoint.peer for endpoint in members if endpoint.peer is not None}
        if len(hosts) > 1 and not any(_allows_hosts(endpoint, len(hosts)) for endpoint in members):
            excess.setdefault((project, service), set()).update(hosts)
    for (project, service), hosts in sorted(excess.items()):
        yield codes.COMPOSE_VOLUME_DUPLICATED.finding(
            project=project, service=service, hosts=", ".join(sorted(map(nickname_of, hosts))), count=len(hosts)
        )


def _allows_hosts(endpoint: Endpoint, count: int) -> bool:
    declared = endpoint.labels.get(REPLICAS_LABEL, "")
    return declared == ANY or (declared.isdecimal() and int(declared) >= count)
