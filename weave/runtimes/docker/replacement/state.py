"""Decide when a new container is ready, and when an old container has answered its requests. No I/O.

    starting ──> switching ──> draining ──> stopping ──> ended
       │             │            ├───────> drained ───> ended     without a new container
       ├─────────────┴────────────┴───────> aborting ──> ended
       └───────────────────────────────────────────────> ended     without an old container

The phase alone decides which container is on standby, so a restarted router continues from its record.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Set
from contextlib import suppress
from dataclasses import dataclass
from typing import NamedTuple

from weave.api.replacements import Phase, ReplacementReport
from weave.api.report import FeatureRows
from weave.api.traffic.services import LABEL, parse_service_label
from weave.api.traffic.sites import SITE_LABEL, is_traefik_enabled
from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.model.addresses import IPAddress, ip_address
from weave.runtimes.docker.containers.container import DockerContainer, Inspection
from weave.schema import COUNT, IP, PORT, TEXT, Key, Record, list_of, set_of, text

REMOVED = Inspection(state="removed")
MAX_GRACE_S = 600
WORKER_READY_S = 5
"""How long a container without a health check and without a port must run. Compose's `monitor` has this default."""
_TRAEFIK_PORT = re.compile(r"traefik\.(http|tcp)\.services\..*\.loadbalancer\.server\.port", re.IGNORECASE)
_PORT = re.compile(r"[0-9]{1,5}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Replacement:
    """The record of a replacement. `old` and `new` are container IDs, of which one may be empty."""

    old: str
    new: str
    phase: Phase
    monitor_s: int = 0
    """How long the new container must serve before the old container stops."""
    ports: frozenset[int] = frozenset()
    """The TCP ports on which the old container listens."""
    unused_ports: frozenset[int] = frozenset()
    """The ports that the old container's labels name in vain, such as the dummy port of Traefik's dashboard."""
    required_ports: frozenset[int] = frozenset()
    """The TCP ports on which a new container without a health check must listen."""
    name: str = ""
    """The old container's name."""
    addresses: tuple[IPAddress, ...] = ()
    """The old container's primary IPs, which Docker has assigned."""
    error: str = ""

    @property
    def key(self) -> str:
        """Return the container that identifies the replacement."""
        return self.new or self.old

    @property
    def standby(self) -> str:
        """Return the container that is on standby, if any."""
        if self.phase in (Phase.STARTING, Phase.ABORTING):
            return self.new
        return self.old if self.phase in (Phase.DRAINING, Phase.DRAINED, Phase.STOPPING) else ""

    def report(self) -> ReplacementReport:
        """Return the row of the API."""
        return {"Old": self.old, "New": self.new, "Phase": self.phase, "Error": self.error}


REPLACEMENT = Record(
    Replacement,
    old=Key("old", TEXT),
    new=Key("new", TEXT),
    phase=Key("phase", TEXT.convert(Phase, str)),
    monitor_s=Key("monitor", COUNT),
    ports=Key("ports", set_of(PORT)),
    unused_ports=Key("unused_ports", set_of(PORT)),
    required_ports=Key("required_ports", set_of(PORT)),
    name=Key("name", TEXT),
    addresses=Key("addresses", list_of(IP)),
    error=Key("error", text(1024, truncates=True)),
)


def explain_failure(new: Inspection) -> str:
    """Return why a new container cannot take over; empty if it works, or has not started yet."""
    if new.restart_count or new.state == "restarting":
        return "has crashed, and was restarted"
    if new.state == "exited":
        return f"has exited with status {new.exit_code}"
    if new.state not in ("created", "running"):
        return f"is {new.state}"
    return "is unhealthy" if new.health_status == "unhealthy" else ""


def grace_period_s(container: Inspection) -> int:
    """Return a container's `stop_grace_period`, at most `MAX_GRACE_S`."""
    return container.stop_timeout_s if 0 <= container.stop_timeout_s <= MAX_GRACE_S else MAX_GRACE_S


def list_labelled_ports(labels: Mapping[str, str]) -> Iterator[int]:
    """Yield the TCP ports that a container's labels name. `weave check` reports invalid labels."""
    texts = labels.get(SITE_LABEL, "").split()[1:]
    if is_traefik_enabled(labels):
        texts += [value for key, value in labels.items() if _TRAEFIK_PORT.fullmatch(key)]
    yield from (port for port in map(int, filter(_PORT.fullmatch, texts)) if 0 < port <= MAX_PORT)
    with suppress(LocalError):
        ports = parse_service_label(labels[LABEL]).ports if LABEL in labels else ()
        yield from (port.target_port for port in ports if port.protocol == "tcp" and not port.is_range)


def choose_required_ports(new: DockerContainer, old_ports: Set[int], unused_ports: Set[int]) -> frozenset[int]:
    """Return the ports that a new container's labels name, or else its exposed ports that its predecessor has used."""
    labelled = frozenset(list_labelled_ports(new.labels)) - unused_ports
    return labelled or new.inspection.exposed_ports & old_ports


def explain_unready(replacement: Replacement, new: Inspection, listening: Set[int], uptime_s: float) -> str:
    """Return why a running container is not ready; empty if it is ready."""
    if new.health_status:
        return "" if new.health_status == "healthy" else "is not healthy"
    if replacement.required_ports:
        missing = replacement.required_ports - listening
        return f"does not listen on port {min(missing)}" if missing else ""
    if replacement.ports:
        return "" if listening else "listens on no port"
    return "" if uptime_s >= WORKER_READY_S else f"has not run for {WORKER_READY_S} s"


def list_backend_states(rows: FeatureRows, container: str) -> dict[str, str]:
    """Return a container's state in each service and site, by a name such as `service shop`."""
    states = {}
    for kind, frontends in (("service", rows.get("Services", [])), ("site", rows.get("Sites", []))):
        for frontend in frontends:
            for backend in frontend["Backends"]:
                if backend["ContainerID"] == container:
                    states[f"{kind} {frontend['Name']}"] = backend["State"]
    return states


def find_failing_check(old: Mapping[str, str], new: Mapping[str, str]) -> str:
    """Return a service whose health check only the new container fails. The arguments are backend states."""
    failing = ("starting", "down")
    return next((name for name, state in new.items() if state in failing and old.get(name) not in failing), "")


def list_proxy_ips(rows: FeatureRows, container: str) -> frozenset[IPAddress]:
    """Return the IPs of the proxies that forward to a container."""
    backends = (backend for site in rows.get("Sites", ()) for backend in site["Backends"])
    return frozenset(
        ip_address(address) for row in backends if row["ContainerID"] == container for address in row["ProxyAddresses"]
    )


class Connection(NamedTuple):
    """A TCP connection that a container has accepted."""

    client: IPAddress
    client_port: int
    port: int


@dataclass(frozen=True, slots=True)
class Traffic:
    """The connections of a container that are in use."""

    unanswered: frozenset[Connection] = frozenset()
    """The client has sent the last data."""
    active: frozenset[Connection] = frozenset()
    """Data has just passed, or is queued, as in a download."""
    reused: frozenset[Connection] = frozenset()
    """The client has just sent a further request. Such a keep-alive connection may never become idle."""

    @property
    def finite(self) -> frozenset[Connection]:
        """Return the connections whose last request is in progress."""
        return (self.unanswered | self.active) - self.reused

    def is_reused_by(self, clients: Collection[IPAddress]) -> bool:
        """Return whether one of these clients still sends requests on a keep-alive connection."""
        return any(connection.client in clients for connection in self.reused)
