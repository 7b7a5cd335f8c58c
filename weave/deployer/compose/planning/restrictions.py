"""Find the restrictions of a project or its hosts that would not hold after `weave compose up`. No I/O.

weave cannot translate a firewall rule that assumes a bridge network. So where such rules may exist, the operator
confirms the first change of a network's driver by writing `driver: weave`.
"""

import re
from collections.abc import Collection, Iterator, Mapping

from weave.api.diagnosis.ignored_labels import find_misspelt_policy_labels
from weave.api.traffic.sites import SITE_LABEL, is_traefik_enabled
from weave.deployer.compose.project import Model, Project
from weave.deployer.compose.state import HostState
from weave.model.addresses import IPNetwork, ip_network, is_address
from weave.model.containers.policy_labels import POLICY_LABELS
from weave.traffic.sites.traefik.access_control import find_login_typo, has_login_for_site_label

_BRIDGE_OPTION = "com.docker.network.bridge."
_DOCKER_POOL = ip_network("172.16.0.0/12")
_GENERATED_BRIDGE = re.compile(r"br-[0-9a-f]{12}|br-?[+*]")
_GENERATED_TABLES = ("weave", "docker", "raw", "*raw")
"""Docker guards the IPs of its containers in the table `raw`."""
_CHAIN = re.compile(r"(?:-A|chain) (\S+)")
_PREFIX = re.compile(r"([0-9.]{7,15})(/(?:3[0-2]|[12]?[0-9]))?")


def list_unenforced_labels(project: Project, states: Mapping[str, HostState]) -> Iterator[str]:
    """Describe each label that declares a restriction, and would have no effect."""
    for host, state in states.items():
        for name in project.placement[host]:
            labels, path = _labels_of(project, name), f"services.{name}.labels"
            for key, intended in find_misspelt_policy_labels(labels).items():
                yield f"{path} has {key!r}; correct it to {intended}"
            if is_traefik_enabled(labels) and (typo := find_login_typo(labels)):
                yield f"{path} has {typo.key!r}, which {typo.reason}"
            for label in POLICY_LABELS:
                if label in labels and (reason := _explain_bypass(project, name, label, state)):
                    yield f"{path} has {label}, which weave cannot enforce {reason}"


def list_sites_with_logins(project: Project) -> list[str]:
    """Return the services whose `weave.site` is restricted by Traefik labels, which Caddy does not apply."""
    names = sorted(project.services.keys() - project.unlisted)
    return [name for name in names if has_login_for_site_label(_labels_of(project, name))]


def describe_login_behind_caddy(service: str) -> str:
    """Describe a result of `list_sites_with_logins` in a network whose proxies are all Caddy."""
    return (
        f"services.{service}.labels has Traefik middlewares, which Caddy does not apply to {SITE_LABEL}; remove them, "
        f"or replace {SITE_LABEL} by a block with the login in your Caddyfile"
    )


def _labels_of(project: Project, service: str) -> Mapping[str, str]:
    return project.services[service].get("labels") or {}


def _explain_bypass(project: Project, name: str, label: str, state: HostState) -> str:
    """Return why a service's traffic would bypass its policy label, with the fix; empty if the label holds."""
    mode = project.services[name].get("network_mode", "")
    if (owner := mode.removeprefix("service:")) != mode:
        is_shared = _labels_of(project, owner).get(label) == _labels_of(project, name)[label]
        return "" if is_shared else f"with network_mode: {mode}; move the label to {owner}"
    if mode:
        is_governed = mode == "none" or _is_weave(state.networks.get(mode, {}).get("Driver", ""))
        return "" if is_governed else f"with network_mode: {mode}; use a weave network, or remove the label"
    drivers = {key: state.driver_of(project.model["networks"][key]) for key in sorted(project.networks_of(name))}
    for key, driver in drivers.items():
        if driver != "bridge" and not _is_weave(driver):
            return f"in the {driver} network {key}; remove that network or the label"
    has_weave_network = any(map(_is_weave, drivers.values()))
    return "" if has_weave_network else "with only bridge networks; add a weave network, or remove the label"


def _is_weave(driver: str) -> bool:
    return "weave" in driver  # the names of Weave Net's plugins are aliases


def select_first_swaps(project: Project, host: str, states: Mapping[str, HostState]) -> list[str]:
    """Return the keys of a host's networks that name no driver, and would get weave's driver for the first time."""
    was_deployed = any(state.was_deployed for state in states.values())
    keys = []
    for key in sorted({key for service in project.placement[host] for key in project.networks_of(service)}):
        network = project.model["networks"][key]
        drivers = {name: state.networks.get(network["name"], {}).get("Driver", "") for name, state in states.items()}
        is_first = drivers[host] == "bridge" or not (was_deployed or any(map(_is_weave, drivers.values())))
        if is_first and not network.get("external") and "driver" not in network:
            keys.append(key)
    return keys


def list_swap_risks(project: Project, host: str, keys: Collection[str], state: HostState, rules: str) -> Iterator[str]:
    """Describe each of these networks for which firewall rules may exist. `rules` is the host's firewall, as text."""
    for key in keys:
        network = project.model["networks"][key]
        signs = [
            *(f"the service {name} can set rules for eth0" for name in _list_net_admins(project, host, key)),
            *(
                f"it has the option {name}"
                for name in network.get("driver_opts", ())
                if name.startswith(_BRIDGE_OPTION)
            ),
            *(f"{host} has the rule {rule!r}" for rule in _select_bridge_rules(rules, network, state.networks)),
        ]
        if signs:
            yield (
                f"firewall rules for the bridge network {key} would miss a weave network, and {signs[0]}; review the "
                f"rules, then write `driver: weave` in networks.{key}, or keep the bridge with `driver: bridge`"
            )


def _list_net_admins(project: Project, host: str, key: str) -> Iterator[str]:
    """Yield the services that can change the firewall of a container in a network."""
    for name in project.placement[host]:
        service = project.services[name]
        owner = service.get("network_mode", "").partition("service:")[2] or name
        capabilities = {capability.upper().removeprefix("CAP_") for capability in service.get("cap_add", ())}
        if key in project.networks_of(owner) and (service.get("privileged") or capabilities & {"NET_ADMIN", "ALL"}):
            yield name


def _select_bridge_rules(rules: str, network: Model, existing: Mapping[str, Model]) -> Iterator[str]:
    """Yield the rules that name a network's bridge or subnet.

    `down` removes the network, and with it the name and the subnet that Docker has chosen. So a rule also counts if it
    names a bridge or, in `DOCKER-USER`, a subnet of Docker's pool that no other network has.
    """
    others = [row for name, row in existing.items() if name != network["name"]]
    other_bridges = {f"br-{row.get('Id', '')[:12]}" for row in others}
    other_subnets = [subnet for row in others for subnet in _subnets_of(row)]
    declared = [pool["subnet"] for pool in network.get("ipam", {}).get("config", ()) if "subnet" in pool]
    own_subnets = [*_parse_prefixes(declared), *_subnets_of(existing.get(network["name"], {}))]
    for chain, rule in _list_restricting_rules(rules):
        tokens = re.split(r'[\s",]+', rule)
        subnets = [*own_subnets, _DOCKER_POOL] if chain == "DOCKER-USER" else own_subnets
        names_bridge = any(_GENERATED_BRIDGE.fullmatch(token) and token not in other_bridges for token in tokens)
        names_subnet = any(
            any(map(prefix.overlaps, subnets)) and not any(map(prefix.overlaps, other_subnets))
            for prefix in _parse_prefixes(tokens)
        )
        if names_bridge or names_subnet:
            yield rule


def _list_restricting_rules(rules: str) -> Iterator[tuple[str, str]]:
    """Yield the operator's rules that may drop a packet, with their chains, from `iptables-save` and `nft list`."""
    table = chain = ""
    for line in map(str.strip, rules.splitlines()):
        if line.startswith(("table ", "*")):
            table, chain = line.removesuffix(" {").split()[-1], ""
        if match := _CHAIN.match(line):
            chain = match[1]
        tokens = set(line.lower().split())
        if chain == "DOCKER-USER":
            is_restriction = tokens.isdisjoint(("accept", "return"))
        else:
            is_generated = chain.startswith("DOCKER") or table.startswith(_GENERATED_TABLES)
            is_restriction = not is_generated and not tokens.isdisjoint(("drop", "reject"))
        if is_restriction:
            yield chain, line


def _subnets_of(inspected: Model) -> list[IPNetwork]:
    return _parse_prefixes([pool.get("Subnet", "") for pool in inspected.get("IPAM", {}).get("Config") or ()])


def _parse_prefixes(texts: Collection[str]) -> list[IPNetwork]:
    """Return the IPv4 prefixes among some texts. 0.0.0.0 stands for no particular subnet."""
    matches = filter(None, map(_PREFIX.fullmatch, texts))
    prefixes = (ip_network(match[0], strict=False) for match in matches if is_address(match[1]))
    return [prefix for prefix in prefixes if not prefix.network_address.is_unspecified]
