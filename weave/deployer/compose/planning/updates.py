"""Decide how the containers of a service are replaced. No I/O.

Sites, the backends of services, and services with `deploy.update_config.order` are replaced one container at a time,
with the router's help. Compose recreates all other services: two schedulers at once, for example, can do harm.
"""

import re
from collections.abc import Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from math import ceil

from weave.api.traffic.services import LABEL
from weave.api.traffic.sites import SITE_LABEL
from weave.deployer.compose.data import places
from weave.deployer.compose.project import Model
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import HostState
from weave.model.go_booleans import FALSE

DEFAULT_MONITOR_S = 2
"""It overlaps the drain, and so adds less than a second to an update."""
MAX_MONITOR_S = 600
START_INTERVAL = "500ms"
START_INTERVAL_API = (1, 44)
"""The API version of Docker 25. Earlier versions reject `start_interval`."""
FAST_INTERVAL_S = 2
"""A health check with at most this interval needs no `start_interval`."""
DOCKER_INTERVAL = "30s"
_SECONDS_BY_UNIT = {"ms": 0.001, "s": 1, "m": 60, "h": 3600}
_EXCLUSIVE_KEYS = {
    "ports": "publishes a port",
    "container_name": "has a container_name",
    "mac_address": "has a static address",
    "devices": "uses a device",
    "gpus": "uses a device",
    "volumes_from": "mounts the volumes of another container",
    "post_start": "has a hook",
    "pre_stop": "has a hook",
}
_STATIC_ADDRESS_KEYS = ("ipv4_address", "ipv6_address", "mac_address", "link_local_ips")
_NAMESPACE_KEYS = ("network_mode", "pid", "ipc")


class Method(StrEnum):
    """How a container is replaced."""

    START_FIRST = "start-first"
    DRAIN_FIRST = "drain-first"
    """Stop-first, while another replica serves: drain the old container, and keep the new one on standby."""
    STOP_FIRST = "stop-first"
    ADD = "add"
    """No container is replaced. Further replicas stay on standby until they are ready."""
    COMPOSE = "compose"
    """Compose recreates all containers of the host at once, without the router."""


@dataclass(frozen=True, slots=True)
class Update:
    """The replacement of a service's containers on one host."""

    method: Method
    reason: str = ""
    """Why the method is not `START_FIRST`."""
    outdated: tuple[str, ...] = ()
    """The IDs of the containers to replace."""
    surplus: tuple[str, ...] = ()
    """The IDs of the containers to remove first, such as the remains of an interrupted update."""
    monitor_s: int = 0
    """How long the first new container must serve before its predecessor stops."""
    keeps_names: bool = True

    def describe(self, service: str) -> str:
        """Return a line of the printed plan."""
        if self.method is Method.START_FIRST:
            return f"replace {service} start-first"
        if self.method is Method.ADD:
            return f"keep the new {service} on standby until it is ready"
        replicas = ", one drained replica at a time" if self.method is Method.DRAIN_FIRST else ""
        return f"replace {service} stop-first{replicas}, because {self.reason}"


def plan_update(
    host: str, name: str, release: Release, states: Mapping[str, HostState], *, is_forced: bool, is_first: bool
) -> Update | None:
    """Return how to replace a service's containers; None if that is left to Compose without a remark.

    `is_forced` marks all containers as outdated. `is_first` means that no other host gets the release earlier.
    """
    state, service = states[host], release.services[name]
    config = service.get("deploy", {}).get("update_config", {})
    containers = state.containers_of(name)
    if not release.scale_of(name) or not _is_replaced_by_router(name, release, state):
        return None
    if reason := next(_list_reasons_for_compose(name, release, state), ""):
        return Update(Method.COMPOSE, reason)
    # A stopped replica is not worth its IP, and Compose would start it together with a new container.
    ranked = sorted(containers, key=lambda row: (not row.is_working, not state.is_verified(row), row.name))
    kept = [row for row in ranked[: release.scale_of(name)] if row.is_working or row is ranked[0]]
    reason = next(_list_reasons_to_stop_first(name, release, state, config.get("order", "")), "")
    serving = [row for other in states.values() for row in other.containers_of(name) if row.is_working]
    has_other_replica = len(serving) > (1 if kept[0].is_working else 0)
    stop_first = Method.DRAIN_FIRST if has_other_replica else Method.STOP_FIRST
    monitor_s = _parse_duration(config["monitor"]) if "monitor" in config else DEFAULT_MONITOR_S
    definitions = (service, state.current.services.get(name, {}))
    return Update(
        method=stop_first if reason else Method.START_FIRST,
        reason=reason,
        outdated=tuple(row.id for row in kept if is_forced or not state.is_up_to_date(row, release)),
        surplus=tuple(row.id for row in ranked if row not in kept),
        monitor_s=min(ceil(monitor_s), MAX_MONITOR_S) if is_first else 0,
        keeps_names=not any("container_name" in definition for definition in definitions),
    )


def plan_addition(host: str, name: str, release: Release, states: Mapping[str, HostState]) -> Update | None:
    """Return how to add replicas beside those that serve; None if Compose starts them at once.

    A replica with data gets no standby, because the member of a cluster needs its own name to become ready.
    """
    state = states[host]
    is_serving = any(
        _is_replaced_by_router(name, release, other) and any(row.is_working for row in other.containers_of(name))
        for other in states.values()
    )
    if not is_serving or places.list_desired(release, name, state):
        return None
    return None if any(_list_reasons_for_compose(name, release, state)) else Update(Method.ADD)


def can_inherit_ips(name: str, release: Release, state: HostState) -> bool:
    """Return whether the router can add the IPs of another container to the containers of a service."""
    networks = _list_networks(name, release)
    return (
        not _has_static_address(release.services[name])
        and any(_is_weave(network, state) for network in networks)
        and all(_allows_secondary_addresses(network, state) for network in networks)
    )


def add_start_intervals(release: Release, state: HostState) -> Release:
    """Let Docker check a new container early, and not only after `interval`. This never causes a replacement."""
    services = dict(release.services)
    for name, service in release.services.items():
        check = service.get("healthcheck", {})
        interval = check.get("interval", DOCKER_INTERVAL)
        if not check.get("test") or "start_interval" in check or _parse_duration(interval) <= FAST_INTERVAL_S:
            continue
        early = {"start_period": interval, **check, "start_interval": START_INTERVAL}  # it applies only in that period
        current = state.current.services.get(name)
        if current is None:
            is_new = not state.containers_of(name)
        else:
            is_new = not {"deploy"}.issuperset(release.list_changes(name, state.current))
        is_wanted = is_new and state.docker_api >= START_INTERVAL_API and _is_replaced_by_router(name, release, state)
        if is_wanted or (current is not None and current.get("healthcheck") == early):
            services[name] = {**service, "healthcheck": early}
    return replace(release, model={**release.model, "services": services})


def _is_replaced_by_router(name: str, release: Release, state: HostState) -> bool:
    service = release.services[name]
    if service.get("deploy", {}).get("update_config", {}).get("order"):
        return True
    labels = {label.partition("=")[0] for label in service.get("labels", ())}
    rows = [
        *(row["ContainerID"] for frontend in state.report.get("Services", ()) for row in frontend["Backends"]),
        *(row["ContainerID"] for site in state.report.get("Sites", ()) for row in site["Backends"]),
    ]
    return not labels.isdisjoint((LABEL, SITE_LABEL)) or any(row.id in rows for row in state.containers_of(name))


def _list_reasons_for_compose(name: str, release: Release, state: HostState) -> Iterator[str]:
    """Yield why the router cannot take part, or why Compose cannot replace a single container."""
    service = release.services[name]
    if "network_mode" in service or not any(_is_weave(row, state) for row in _list_networks(name, release)):
        yield "it has no weave network of its own"
    if len(state.containers_of(name)) > 1 and "pre_stop" in service:
        yield "it has a hook"
    if len(state.containers_of(name)) > 1 and _has_anonymous_volume(name, release, state):
        yield "it has an anonymous volume"


def _list_reasons_to_stop_first(name: str, release: Release, state: HostState, order: str) -> Iterator[str]:
    """Yield why two containers cannot run at once, or why the new one could not take over from the old one."""
    if order == "stop-first":
        yield "its update_config asks for that"
    for service in (release.services[name], state.current.services.get(name, {})):
        yield from (f"it {reason}" for key, reason in _EXCLUSIVE_KEYS.items() if service.get(key))
        if _has_static_address(service):
            yield "it has a static address"
        if service.get("deploy", {}).get("resources", {}).get("reservations", {}).get("devices"):
            yield "it uses a device"
    for other, service in release.services.items():
        shared = [str(service.get(key)) for key in _NAMESPACE_KEYS]
        if f"service:{name}" in shared or (other == name and any(":" in mode for mode in shared)):
            yield "it shares a namespace with another container"
    if _has_anonymous_volume(name, release, state):
        yield "it has an anonymous volume"
    targets = {place.target for place in places.list_desired(release, name, state)}
    targets.update(target for container in state.containers_of(name) for target in container.data)
    if targets:  # also with `start-first`, which Compose ignores: a lock by PID, as in PostgreSQL, would not hold
        yield f"it has a writable mount at {min(targets)}"
    yield from _list_network_limits(name, release, state)
    if not any(container.is_working for container in state.containers_of(name)):
        yield "no container of it works"


def _list_network_limits(name: str, release: Release, state: HostState) -> Iterator[str]:
    if state.report["DNS"] is None:
        yield "the router runs without DNS"
    for network in _list_networks(name, release):
        if not _is_weave(network, state):
            yield f"{network['name']} is not a weave network"
        elif not _allows_secondary_addresses(network, state):
            yield f"{network['name']} allows no secondary addresses"


def _allows_secondary_addresses(network: Model, state: HostState) -> bool:
    options = state.networks.get(network["name"], {}).get("Options") or network.get("driver_opts", {})
    return options.get("secondary_addresses") not in FALSE


def _has_static_address(service: Model) -> bool:
    attachments = filter(None, service.get("networks", {}).values())
    return any(options.get(key) for options in attachments for key in _STATIC_ADDRESS_KEYS)


def _list_networks(name: str, release: Release) -> list[Model]:
    return [release.model["networks"][key] for key in release.services[name].get("networks", ())]


def _is_weave(network: Model, state: HostState) -> bool:
    return "weave" in state.driver_of(network)  # the names of Weave Net's plugins are aliases


def _has_anonymous_volume(name: str, release: Release, state: HostState) -> bool:
    """Return whether a service has a volume that Compose passes on only when it recreates a container."""
    sources = [place.source for place in places.list_desired(release, name, state)]
    sources += [source for container in state.containers_of(name) for source in container.data.values()]
    return any(not source or places.is_anonymous(source) for source in sources)


def _parse_duration(text: str) -> float:
    """Return the seconds of a duration that Compose has rendered, such as `1m30s`."""
    return sum(float(number) * _SECONDS_BY_UNIT[unit] for number, unit in re.findall(r"([0-9.]+)(ms|[smh])", text))
