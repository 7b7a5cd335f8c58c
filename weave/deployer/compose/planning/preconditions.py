"""Refuse a deployment that cannot work on its hosts, before anything changes. No I/O."""

from collections.abc import Collection, Iterator, Mapping, Sequence
from itertools import product

from weave.api.monitoring.workloads import endpoints_with_workloads
from weave.api.networks import NetworkReport
from weave.deployer.compose.data.places import Places
from weave.deployer.compose.files.host_file import LocalPath, list_file_uses, list_resources
from weave.deployer.compose.project import Model, Project, unescape
from weave.deployer.compose.release import Release, as_path, is_copy
from weave.deployer.compose.state import MISSING, HostState
from weave.deployer.reports import peer_name_of, require_one_network
from weave.errors import LocalError

_ISOLATED = ("--driver=weave", "--opt=subnet=own")


def require_all_hosts_listed(project: Project, states: Mapping[str, HostState]) -> None:
    """Raise `LocalError` if the hosts are not of one network, or if the project runs on a host that is not listed."""
    require_one_network({host: state.report for host, state in states.items()})
    listed = {peer_name_of(state.report) for state in states.values()}
    others = {
        endpoint["Peer"]: endpoint["NickName"] or endpoint["Peer"]
        for state in states.values()
        for endpoint, workload in endpoints_with_workloads(state.report)
        if endpoint["Peer"] not in listed
        and workload.project == project.name
        and workload.workload_name.partition("/")[2] not in project.unlisted
    }
    if len(others) > len(project.placement) - len(states):  # the peer names of skipped hosts are unknown
        names = sorted(map(ascii, others.values()))
        raise LocalError(
            f"the project {project.name} also runs on {', '.join(names)}; add the ssh destination to x-weave.hosts, "
            f"as in `{names[0][1:-1]}: []` to stop the project there. If that host has failed permanently, "
            "remove it with `weave rmpeer`. If that is an unrelated project, rename this one"
        )


def require_unused(unreachable: Collection[str], states: Mapping[str, HostState], places: Places) -> None:
    """Raise `LocalError` unless an earlier deployment has seen these hosts without data, and left them no service."""
    releases = [
        state.get_release(number) for state in states.values() for number in (state.record.current, state.pending)
    ]
    for host in unreachable:
        if host not in places or places[host] or any(host in release.hosts for release in releases):
            raise LocalError(
                f"{host} is unreachable, and may have containers or data of the project. Nothing was changed; "
                f"to leave it out, add --skip-host {host}"
            )


def require_connected_services(project: Project, host: str, state: HostState) -> None:
    """Raise `LocalError` if a host's service shares only bridges with a service of other hosts.

    On one host, Compose would connect the two services. A bridge ends at its host.
    """
    networks = project.model.get("networks", {})
    bridges = {key for key, network in networks.items() if state.driver_of(network) == "bridge"}
    local = project.placement[host]
    remote = sorted(project.services.keys() - project.unlisted - {*local})
    for service, other in product(
        _select_on_bridges(project, local, bridges), _select_on_bridges(project, remote, bridges)
    ):
        shared = project.networks_of(service) & project.networks_of(other)
        if shared and shared <= bridges:
            raise LocalError(
                f"{service} on {host} would not reach {other} on {', '.join(project.hosts_of(other))}, because the "
                f"network {min(shared)} is a bridge; remove its `driver`, or attach both services to a weave network"
            )


def _select_on_bridges(project: Project, services: Sequence[str], bridges: set[str]) -> list[str]:
    """Return one service for each set of networks that includes a bridge."""
    examples = {frozenset(project.networks_of(service)): service for service in reversed(services)}
    return [service for networks, service in examples.items() if networks & bridges]


def require_current_router(host: str, state: HostState, action: str) -> None:
    """Raise `LocalError` if a host's router is too old for an action."""
    if not state.has_current_router:
        raise LocalError(
            f"the router of {host} is too old to {action}. Nothing was changed; to upgrade it, run: "
            f"weave provision {host}"
        )


def require_sources(
    host: str, release: Release, service: str, state: HostState, local_paths: Mapping[str, LocalPath]
) -> None:
    """Raise `LocalError` if a host lacks an external volume or a path that it cannot get."""
    for section, key in list_resources(release.services[service]):
        volume = release.model[section][key]
        if section == "volumes" and volume.get("external") and volume["name"] not in state.volumes:
            raise LocalError(f"{host} lacks the external volume {volume['name']}, which {service} mounts")
        if section == "volumes" and not volume.get("external") and _has_other_options(volume, state):
            raise LocalError(
                f"the volume {volume['name']} on {host} has another driver or other options than your file, and Docker "
                "cannot change them; give the volume a new `name`, or restore its definition"
            )
    for use in list_file_uses(release.model, [service]):
        path = as_path(use.source)
        if is_copy(path) or use.source in release.facts[service]["files"] or state.content_of(path) != MISSING:
            continue
        if not use.is_bind_mount or (use.source in local_paths and local_paths[use.source].is_file):
            raise LocalError(  # Docker would create a directory in the place of that file
                f"{host} lacks the file {state.resolve(path)}, which {service} needs; weave copies only files that are "
                "in the project's directory and in no writable mount, so move the file, or create it there"
            )
        if not use.creates_directory:
            raise LocalError(f"{host} lacks {state.resolve(path)}, which {service} mounts without create_host_path")


def _has_other_options(volume: Model, state: HostState) -> bool:
    """Return whether Compose has created a volume from another definition."""
    existing = state.volume_definitions.get(volume["name"])
    if existing is None:
        return False
    options = {key: unescape(str(value)) for key, value in volume.get("driver_opts", {}).items()}
    actual = dict(existing.get("Options") or {})
    for own in (options, actual):
        if "bind" in own.get("o", "") and "device" in own:
            own["device"] = state.resolve(as_path(own["device"]))
    drivers = {driver.removesuffix(":latest") for driver in (volume.get("driver", "local"), existing["Driver"])}
    return len(drivers) > 1 or options != actual


def plan_external_networks(
    host: str, model: Model, states: Mapping[str, HostState], known: Sequence[NetworkReport], proxy: str = ""
) -> list[list[str]]:
    """Return the arguments of `docker network create` for each external network that a host lacks.

    Raise `LocalError` if weave does not know such a network, or if a bridge has the name of a weave network.
    The networks of the service `proxy` may be new, because a proxy is deployed before its sites.
    """
    commands = []
    for key, network in model.get("networks", {}).items():
        name = network["name"]
        existing = states[host].networks.get(name)
        if existing is not None and (existing["Driver"], network.get("driver")) == ("bridge", "weave"):
            raise LocalError(
                f"the network {name} on {host} is a bridge; to replace it by a weave network, run `weave compose down` "
                "first, which keeps the data"
            )
        if existing is not None or not network.get("external"):
            continue
        rows = [row for row in known if (row["Name"], row["Scope"]) == (name, "global")]
        if not rows and key not in model["services"].get(proxy, {}).get("networks", ()):
            raise LocalError(
                f"{host} lacks the external network {name}, and no other host has a weave network of that name; "
                f"create it on one host: docker network create -d weave --opt subnet=own {name}"
            )
        attachments = [service.get("networks", {}).get(key) or {} for service in model["services"].values()]
        has_static_ip = any("ipv4_address" in attachment for attachment in attachments)
        namesakes = [state.networks[name] for state in states.values() if name in state.networks]
        options = _network_options(rows[0]["Subnets"], namesakes, has_static_ip=has_static_ip) if rows else _ISOLATED
        commands.append([*options, "--", name])
    return commands


def _network_options(subnets: Sequence[str], namesakes: Collection[Model], *, has_static_ip: bool) -> Iterator[str]:
    yield from ("--driver=weave", f"--opt=subnet={'own' if subnets else 'common'}")
    if has_static_ip:
        yield from ("--ipam-driver=weave", *(f"--subnet={subnet}" for subnet in subnets))
    if any(network["Internal"] for network in namesakes):
        yield "--internal"
    if any(":" in subnet for subnet in subnets):
        yield from ("--ipv6", "--ipam-driver=weave")
