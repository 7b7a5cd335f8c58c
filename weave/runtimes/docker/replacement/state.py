"""Decide when a new container is ready, and when an old container has answered its requests. No I/O.

    start-first       starting ──> switching ──> draining ──> stopping ──> ended
    stop-first        draining ──> stopping ───> holding ───> switching ─> ended
    recreate          draining ──> drained ────> holding ───> switching ─> ended
    move, or no new   draining ──> drained ────> ended
    no old            starting ──> ended

Until the old container stops, a failure aborts the replacement. From then on, the router only finishes:
the old version may not read the data of a successor that has started.
"""

import re
from collections.abc import Collection, Iterator, Mapping, Set
from contextlib import suppress
from dataclasses import dataclass, replace
from typing import NamedTuple

from weave.api.replacements import STABLE_S, Order, Phase, ReadinessReport, ReplacementReport
from weave.api.report import FeatureRows
from weave.api.traffic.services import LABEL, ONE_OFF_LABEL, parse_service_label
from weave.api.traffic.sites import SITE_LABEL, is_traefik_enabled
from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.model.addresses import IPAddress, ip_address
from weave.model.containers.labels import compose_service_of
from weave.runtimes.docker.containers.container import DockerContainer, Inspection
from weave.schema import BOOL, COUNT, IP, PORT, TEXT, Key, Record, list_of, map_of, set_of, text

REMOVED = Inspection(state="removed")
MAX_GRACE_S = 600
LISTEN_TIMEOUT_S = 120.0
"""How long a container without a health check may take to become ready."""
HEALTH_TIMEOUT_S = 600.0
HOLDING_ORDERS = (Order.STOP_FIRST, Order.RECREATE, Order.MOVE)
"""The orders in which the old container stops before its successor starts."""
_NUMBER_LABEL = "com.docker.compose.container-number"
_TEMPORARY_PREFIX = re.compile(r"\A[0-9a-f]{12}_")
"""Compose creates a successor under such a name, and renames it after the removal of the old container."""
_TRAEFIK_PORT = re.compile(r"traefik\.(http|tcp)\.services\..*\.loadbalancer\.server\.port", re.IGNORECASE)
_PORT = re.compile(r"[0-9]{1,5}")


@dataclass(frozen=True, slots=True, kw_only=True)
class Request:
    """What the caller asks for. `old` and `new` are containers, of which one may be empty."""

    old: str
    new: str
    order: Order = Order.MANUAL
    monitor_s: int = 0
    """How long the new container must serve before the old container stops."""
    has_start_hook: bool = False
    """Only Compose may start the successor, also if the deployment was interrupted."""
    skips_readiness: bool = False
    """A replacement that stops first ends at the start of the successor, which may need services that start later."""


@dataclass(frozen=True, slots=True, kw_only=True)
class Replacement(Request):
    """The record of a replacement, with the IDs of the containers. It is kept for as long as the successor exists."""

    phase: Phase
    ports: frozenset[int] = frozenset()
    """The TCP ports on which the old container listens, or else those of its predecessor."""
    unused_ports: frozenset[int] = frozenset()
    """The ports that the old container's labels name in vain, such as the dummy port of Traefik's dashboard."""
    required_ports: frozenset[int] = frozenset()
    """The TCP ports on which a new container without a health check must listen."""
    name: str = ""
    """The old container's name."""
    addresses: tuple[IPAddress, ...] = ()
    """The old container's primary IPs, which Docker has assigned."""
    replica: str = ""
    """The old container's result of `identify_replica`."""
    backend_states: Mapping[str, str] = frozendict()
    """The old container's result of `list_backend_states`, before its drain."""
    has_data: bool = False
    """The successor has a writable mount. It may be a member of a cluster, which needs its own name to become ready."""
    error: str = ""

    @property
    def key(self) -> str:
        """Return the container that identifies the replacement."""
        return self.old if self.order is Order.RECREATE else self.new or self.old

    @property
    def has_successor(self) -> bool:
        """Return whether a container on this host takes the place of the old container."""
        return bool(self.old) and (bool(self.new) or self.order is Order.RECREATE)

    @property
    def standby(self) -> str:
        """Return the container that is on standby, if any. A hold adds its own containers."""
        if self.order in HOLDING_ORDERS:
            return self.new if self.phase is Phase.HOLDING and not self.has_data else ""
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
    order=Key("order", TEXT.convert(Order, str)),
    monitor_s=Key("monitor", COUNT),
    has_start_hook=Key("start_hook", BOOL),
    skips_readiness=Key("skips_readiness", BOOL),
    ports=Key("ports", set_of(PORT)),
    unused_ports=Key("unused_ports", set_of(PORT)),
    required_ports=Key("required_ports", set_of(PORT)),
    name=Key("name", TEXT),
    addresses=Key("addresses", list_of(IP)),
    replica=Key("replica", TEXT),
    backend_states=Key("backend_states", map_of(TEXT)),
    has_data=Key("data", BOOL),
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
    """Return why a running container cannot take over; empty if it can. Without a port, only its uptime is evidence."""
    if replacement.required_ports or replacement.ports or new.health_status:
        return _explain_not_serving(replacement, new, listening)
    return "" if uptime_s >= STABLE_S else f"has not run for {STABLE_S} s"


def _explain_not_serving(replacement: Replacement, new: Inspection, listening: Set[int]) -> str:
    if new.health_status not in ("", "healthy"):
        return "is not healthy"
    if replacement.required_ports and not new.health_status:
        missing = replacement.required_ports - listening
        return f"does not listen on port {min(missing)}" if missing else ""
    return "listens on no port" if replacement.ports and not listening else ""


def ready_timeout_s(container: Inspection) -> float:
    """Return how long a running container may take to become ready."""
    return HEALTH_TIMEOUT_S if container.health_status else LISTEN_TIMEOUT_S


def evaluate_readiness(
    replacement: Replacement | None, container: Inspection, listening: Set[int], uptime_s: float
) -> ReadinessReport:
    """Return whether a container is ready, and has stayed up. `replacement` is the one that has created it.

    An earlier restart does not count, because it may be older than the deployment that asks.
    """
    replacement = replacement or Replacement(old="", new=container.container_id, phase=Phase.ENDED)
    if container.state == "created":
        reason, has_failed = "has not started", False
    elif reason := explain_failure(replace(container, restart_count=0)):
        has_failed = True
    else:
        reason = _explain_not_serving(replacement, container, listening)
        has_failed = bool(reason) and uptime_s >= ready_timeout_s(container)
    return {
        "Reason": reason,
        "HasFailed": has_failed,
        "IsStable": bool(container.health_status) or uptime_s >= STABLE_S,
        "Ports": sorted(listening or replacement.ports),
    }


def identify_replica(container: DockerContainer) -> str:
    """Return what a container shares with its successor if Compose recreates it; empty for other containers."""
    service, number = compose_service_of(container.labels), container.labels.get(_NUMBER_LABEL)
    if service is None or number is None or container.labels.get(ONE_OFF_LABEL) == "True":
        return ""
    return "/".join((*service, number))


def has_temporary_name(container: DockerContainer) -> bool:
    """Return whether Compose has not finished the recreation that has created a container."""
    return _TEMPORARY_PREFIX.match(container.name) is not None


def choose_recreated_name(replacement: Replacement, new: DockerContainer) -> str:
    """Return the name for a recreated container: its `container_name`, or else the name of its predecessor.

    Compose derives the name from the number label, which each container of an earlier update has raised.
    """
    project, service, _ = map(re.escape, replacement.replica.rsplit("/", 2))
    generated = re.compile(rf"{project}[-_]{service}[-_][0-9]+")
    old_name, new_name = (_TEMPORARY_PREFIX.sub("", name) for name in (replacement.name, new.name))
    return old_name if generated.fullmatch(old_name) and generated.fullmatch(new_name) else new_name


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
