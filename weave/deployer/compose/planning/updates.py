"""Decide how the containers of a service are replaced. No I/O.

The router replaces each service that listens, and each site or backend of a service. Only sites, backends and services
with `order: start-first` run twice for a moment: two schedulers at once, for example, can do harm. Compose recreates
all other services without the router.
"""

import re
from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, replace
from enum import StrEnum
from math import ceil

from weave.api.traffic.services import LABEL
from weave.api.traffic.sites import SITE_LABEL
from weave.deployer.compose.data import places
from weave.deployer.compose.project import Model
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import Container, HostState
from weave.deployer.compose.support import list_unknown_keys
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
    "mac_address": "has a static address",
    "devices": "uses a device",
    "gpus": "uses a device",
    "volumes_from": "mounts the volumes of another container",
}
_TRAEFIK_RULE = re.compile(r"traefik\.\w+\.routers\..+\.rule")
_START_HOOKS = ("pre_start", "post_start")
_STATIC_ADDRESS_KEYS = ("ipv4_address", "ipv6_address", "mac_address", "link_local_ips")
_NAMESPACE_KEYS = ("network_mode", "pid", "ipc")


class Method(StrEnum):
    """How a container is replaced."""

    START_FIRST = "start-first"
    STOP_FIRST = "stop-first"
    RECREATE = "recreate"
    """Compose recreates all containers of the host at once, and the router holds their new connections."""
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
    has_start_hook: bool = False
    skips_readiness: bool = False
    """The successor of a stopped container may need a service that starts later, so the router does not wait."""
    has_other_replica: bool = False
    """A replica serves while a container is stopped."""
    publishes_ports: bool = False

    def describe(self, service: str) -> str:
        """Return the lines of the printed plan: the method, and what clients will notice."""
        if self.method is Method.START_FIRST:
            return f"replace {service} start-first"
        if self.method is Method.ADD:
            return f"keep the new {service} on standby until it is ready"
        return f"replace {service} stop-first, because {self.reason}\n{service}: {self._describe_effect()}"

    def _describe_effect(self) -> str:
        if self.method is Method.COMPOSE:
            return "connections are refused while it restarts"
        effect = "another replica takes the connections" if self.has_other_replica else "connections wait"
        refusal = ", but its published ports refuse connections" if self.publishes_ports else ""
        return f"{effect} while it restarts{refusal}"

    def list_router_options(self) -> list[str]:
        """Return the options of `weave replace` that apply to each container."""
        flags = {"--start-hook": self.has_start_hook, "--skip-readiness": self.skips_readiness}
        return [flag for flag, is_set in flags.items() if is_set]

    def reverse(self, failed: Collection[str]) -> Update:
        """Return the update that replaces the failed containers of this update."""
        method = Method.RECREATE if self.method is Method.RECREATE else Method.STOP_FIRST
        return replace(self, method=method, outdated=tuple(failed), surplus=())


def plan_update(
    host: str, name: str, release: Release, states: Mapping[str, HostState], *, is_forced: bool, is_first: bool
) -> Update | None:
    """Return how to replace a service's containers; None if that is left to Compose without a remark.

    `is_forced` marks all containers as outdated. `is_first` means that no other host gets the release earlier.
    """
    state, service = states[host], release.services[name]
    if not release.scale_of(name) or not _is_replaced_by_router(name, release, state):
        return None
    if not _has_weave_network(name, release, state):
        return Update(Method.COMPOSE, "it has no weave network of its own")
    method, reason = _choose_method(name, release, state)
    outdated, surplus = _select_containers(name, release, state, is_forced=is_forced)
    if method is Method.RECREATE and outdated:
        outdated = tuple(row.id for row in state.containers_of(name) if row.id not in surplus)
    if method is Method.START_FIRST:
        config = _read_update_config(service)
        monitor_s = _parse_duration(config["monitor"]) if "monitor" in config else DEFAULT_MONITOR_S
        return Update(method, "", outdated, surplus, monitor_s=min(ceil(monitor_s), MAX_MONITOR_S) if is_first else 0)
    serving = {row.id for other in states.values() for row in other.containers_of(name) if _is_serving(row)}
    stopped_at_once = outdated if method is Method.RECREATE else outdated[:1]
    return Update(
        method=method,
        reason=reason,
        outdated=outdated,
        surplus=surplus,
        has_start_hook=any(service.get(key) for key in _START_HOOKS),
        skips_readiness=not serving or any(name in release.list_owners(other) for other in release.active),
        has_other_replica=bool(serving.difference(stopped_at_once, surplus)),
        publishes_ports=bool(service.get("ports") or state.current.services.get(name, {}).get("ports")),
    )


def _is_serving(container: Container) -> bool:
    return container.is_working and container.health != "starting"


def _choose_method(name: str, release: Release, state: HostState) -> tuple[Method, str]:
    if reason := next(_list_reasons_to_recreate(name, release, state), ""):
        return Method.RECREATE, reason
    if reason := next(_list_reasons_to_stop_first(name, release, state), ""):
        return Method.STOP_FIRST, reason
    return Method.START_FIRST, ""


def _select_containers(
    name: str, release: Release, state: HostState, *, is_forced: bool
) -> tuple[tuple[str, ...], tuple[str, ...]]:
    """Return the IDs of the outdated containers, and of the surplus containers."""
    containers = state.containers_of(name)
    # A stopped replica is not worth its IP, and Compose would start it together with a new container.
    ranked = sorted(containers, key=lambda row: (not row.is_working, not state.is_verified(row), row.name))
    kept = [row for row in ranked[: release.scale_of(name)] if row.is_working or row is ranked[0]]
    outdated = tuple(row.id for row in kept if is_forced or not state.is_up_to_date(row, release))
    return outdated, tuple(row.id for row in ranked if row not in kept)


def plan_addition(host: str, name: str, release: Release, states: Mapping[str, HostState]) -> Update | None:
    """Return how to add replicas beside those that serve; None if Compose starts them at once.

    A replica with data gets no standby, because the member of a cluster needs its own name to become ready.
    """
    state = states[host]
    is_serving = any(
        _is_balanced(name, release, other) and any(row.is_working for row in other.containers_of(name))
        for other in states.values()
    )
    frontends = _list_frontends(release.services[name])
    is_serving |= any(  # under another name
        row.is_working and frontends & _list_frontends(other.current.services.get(row.service, {}))
        for other in states.values()
        for row in other.containers
    )
    if not is_serving or places.list_desired(release, name, state):
        return None
    return Update(Method.ADD) if _has_weave_network(name, release, state) else None


def _list_frontends(service: Model) -> set[tuple[str, str]]:
    """Return the labels that name the services and the sites of a Compose service, without their ports."""
    labels = service.get("labels", {})
    rows = labels.items() if isinstance(labels, Mapping) else (label.partition("=")[::2] for label in labels)
    return {
        ("rule", value) if _TRAEFIK_RULE.fullmatch(key) else (key, value.partition(" ")[0])
        for key, value in rows
        if key in (LABEL, SITE_LABEL) or _TRAEFIK_RULE.fullmatch(key)
    }


def can_overlap(name: str, state: HostState) -> bool:
    """Return whether a service is a server that may run beside a successor of another name, unless it has data."""
    service = state.current.services.get(name, {})
    is_exclusive = _has_static_address(service) or any(service.get(key) for key in _EXCLUSIVE_KEYS)
    is_server = any(row.is_server and row.is_working for row in state.containers_of(name))
    return is_server and not is_exclusive and _read_update_config(service).get("order") != "stop-first"


def _read_update_config(service: Model) -> Model:
    config: Model = service.get("deploy", {}).get("update_config", {})
    return config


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
    checks = {name: _choose_health_check(name, release, state) for name in release.services}
    services = {name: {**release.services[name], "healthcheck": check} for name, check in checks.items() if check}
    return replace(release, model={**release.model, "services": {**release.services, **services}})


def _choose_health_check(name: str, release: Release, state: HostState) -> Model:
    check: Model = release.services[name].get("healthcheck", {})
    image, current = state.images.get(release.image_of(name)), state.current.services.get(name)
    early = {**check, **_choose_early_settings(check, image and image.healthcheck)}
    if current is None:
        is_replaced = not state.containers_of(name)
    else:
        deployed: Model = current.get("healthcheck", {})
        changes = set(release.list_changes(name, state.current)) - {"deploy"}
        # weave 4.0.0 has ignored the image's start period.
        former = {"start_period": check.get("interval", DOCKER_INTERVAL), "start_interval": START_INTERVAL, **check}
        if changes == {"healthcheck"} and deployed in (early, former):
            return deployed
        is_replaced = bool(changes)
    is_wanted = is_replaced and state.docker_api >= START_INTERVAL_API and _is_replaced_by_router(name, release, state)
    return early if is_wanted else check


def _choose_early_settings(check: Model, image_check: Model | None) -> Model:
    """Return the settings to add to a service's health check. Docker takes each missing setting from the image.

    `image_check` is None if the image is unknown. An added start period could then shorten that of the image.
    """
    effective = {**(image_check or {}), **check}
    interval = effective.get("interval", DOCKER_INTERVAL)
    if effective.get("disable") or effective.get("test", ["NONE"])[:1] == ["NONE"] or "start_interval" in effective:
        return {}
    if _parse_duration(interval) <= FAST_INTERVAL_S or (image_check is None and "start_period" not in check):
        return {}
    return {"start_period": effective.get("start_period", interval), "start_interval": START_INTERVAL}


def _is_replaced_by_router(name: str, release: Release, state: HostState) -> bool:
    is_listening = any(row.is_server for row in state.containers_of(name))
    return is_listening or _is_balanced(name, release, state)


def _is_balanced(name: str, release: Release, state: HostState) -> bool:
    """Return whether a service is a site or a backend, or has chosen the order of its updates."""
    service = release.services[name]
    if _read_update_config(service).get("order"):
        return True
    labels = {label.partition("=")[0] for label in service.get("labels", ())}
    rows = [
        *(row["ContainerID"] for frontend in state.report.get("Services", ()) for row in frontend["Backends"]),
        *(row["ContainerID"] for site in state.report.get("Sites", ()) for row in site["Backends"]),
    ]
    return not labels.isdisjoint((LABEL, SITE_LABEL)) or any(row.id in rows for row in state.containers_of(name))


def _has_weave_network(name: str, release: Release, state: HostState) -> bool:
    networks = () if "network_mode" in release.services[name] else _list_networks(name, release)
    return any(_is_weave(network, state) for network in networks)


def _list_reasons_to_recreate(name: str, release: Release, state: HostState) -> Iterator[str]:
    """Yield why a start or a stop by the router would omit something that Compose does."""
    for service in (release.services[name], state.current.services.get(name, {})):
        if any(service.get(key) for key in (*_START_HOOKS, "pre_stop")):
            yield "it has a hook"
        if "container_name" in service:
            yield "it has a container_name"
    service = release.services[name]
    yield from (f"weave does not know its key {key}" for key in list_unknown_keys(service))
    if any("content" in release.model["configs"][config["source"]] for config in service.get("configs", ())):
        yield "it has an inline config"
    if _has_anonymous_volume(name, release, state):
        yield "it has an anonymous volume"


def _list_reasons_to_stop_first(name: str, release: Release, state: HostState) -> Iterator[str]:
    """Yield why two containers cannot run at once, or why the new one could not take over from the old one."""
    if _read_update_config(release.services[name]).get("order") == "stop-first":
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
    targets = {place.target for place in places.list_desired(release, name, state)}
    targets.update(target for container in state.containers_of(name) for target in container.data)
    if targets:  # also with `start-first`, which Compose ignores: a lock by PID, as in PostgreSQL, would not hold
        yield f"it has a writable mount at {min(targets)}"
    yield from _list_network_limits(name, release, state)
    if not any(container.is_working for container in state.containers_of(name)):
        yield "no container of it works"
    if not _is_balanced(name, release, state):
        yield "it is no site and no backend of a service"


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
