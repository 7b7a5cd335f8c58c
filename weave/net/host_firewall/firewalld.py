"""Describe weave's bridge and ports for firewalld, as one zone and up to three policies. No I/O.

    zone weave              the bridge; allows traffic between containers, and DNS to the host
    policy weave-hosts      the ports that peers connect to
    policy weave-out, -in   traffic between the subnets of `weave expose` or of VIPs, if any, and external hosts

These are ordinary files in /etc/firewalld (firewalld.zone(5), firewalld.policies(5)). firewalld reads them at each
start and reload, so the router need not restore them. The policies apply after the rules of the zones, so they do not
override an operator's deny rules.

A reload loses runtime-only settings. So before a reload, the router compares the runtime configuration with the
permanent configuration, as listed by `firewall-cmd`.
"""

import json
import re
from collections.abc import Iterable, Iterator, Mapping

from weave.errors import EnvironmentFailure
from weave.model.addresses import IPNetwork
from weave.net.model import RequiredInboundPort

MARK = "Written by the weave router; `weave reset` removes it."
ZONE = "zones/weave.xml"
FILES = (ZONE, "policies/weave-hosts.xml", "policies/weave-out.xml", "policies/weave-in.xml")
_HEAD = '<?xml version="1.0" encoding="utf-8"?>'
_WEAVE_SETTINGS = frozenset(
    f"{'zone' if name == ZONE else 'policy'} {name.partition('/')[2].removesuffix('.xml')}" for name in FILES
)
_PODMAN_ZONE = "zone trusted"
_SUBNET = re.compile(r'"subnet":\s*"([^"]+)"')

Settings = Mapping[str, frozenset[str]]
"""The settings that firewalld lists for each of `zone public`, `policy weave-hosts`, `direct rules` and so on."""

_POLICY = '<policy target="CONTINUE" priority="100">'
"""With a priority above 0, a policy applies after the rules of zones."""


def desired_xml_files(
    bridge: str, exposed: Iterable[IPNetwork], ports: Iterable[RequiredInboundPort], *, has_zone: bool
) -> dict[str, str]:
    """Return the desired contents of weave's firewalld zone and policy files, keyed by relative path.

    `has_zone` means that the bridge already belongs to another zone. weave's zone then omits the bridge.
    """
    ports = tuple(ports)
    subnets = sorted(exposed, key=lambda subnet: (subnet.version, subnet))
    inside = [port for port in ports if port.is_used_by_containers]
    outside = [port for port in ports if not port.is_used_by_containers]
    files = {
        ZONE: _xml_file(
            "<zone>",
            *([] if has_zone else [f"<interface {_xml_name_attribute(bridge)}/>"]),
            *map(_port_xml, inside),
            "<forward/>",
        ),
        "policies/weave-hosts.xml": _xml_file(_POLICY, *_zone_pair_xml("ANY", "HOST"), *map(_port_xml, outside)),
    }
    if subnets:
        files["policies/weave-out.xml"] = _xml_file(
            _POLICY, *_zone_pair_xml("weave", "ANY"), *_accept_rules_xml("source", subnets)
        )
        files["policies/weave-in.xml"] = _xml_file(
            _POLICY, *_zone_pair_xml("ANY", "weave"), *_accept_rules_xml("destination", subnets)
        )
    return files


def is_in_a_zone(bridge: str, zones: Iterable[str]) -> bool:
    """Return whether one of these zone files names the bridge."""
    named = re.compile(f"<interface[^>]*{re.escape(_xml_name_attribute(bridge))}")
    return any(named.search(text) for text in zones)


def _xml_name_attribute(bridge: str) -> str:
    """Return the XML attribute `name="..."` with the quoted bridge name."""
    from xml.sax.saxutils import quoteattr

    return f"name={quoteattr(bridge)}"


def plan_file_changes(desired: Mapping[str, str], actual: Mapping[str, str]) -> dict[str, str | None]:
    """Return the new content of each file to change (None: delete). Files without weave's marker are skipped."""
    managed = {name for name in FILES if MARK in actual.get(name, MARK)}
    return {name: desired.get(name) for name in FILES if name in managed and desired.get(name) != actual.get(name)}


def parse_settings(kind: str, text: str) -> dict[str, frozenset[str]]:
    """Return the settings of each firewalld zone or policy, parsed from the output of `firewall-cmd`.

    `kind` is `zone` for `--list-all-zones`, and `policy` for `--list-all-policies`. The result serves to find the
    settings that a reload would discard. It omits interfaces, because a reload keeps the interfaces added at run time.
    """
    by_name: dict[str, set[str]] = {}
    settings: set[str] = set()
    for line in text.splitlines():
        key, _, values = line.strip().partition(":")
        if line and not line[0].isspace():
            settings = by_name.setdefault(f"{kind} {line.split()[0]}", set())
        elif line.startswith("\t"):
            settings.add(line.strip())
        elif key not in ("", "interfaces"):
            settings |= {f"{key}: {value}" for value in values.split()}
    return {name: frozenset(values) for name, values in by_name.items()}


def is_config_loaded(running: Settings, permanent: Settings) -> bool:
    """Return whether firewalld has loaded the current contents of weave's zone and policy files."""
    return all(running.get(name) == permanent.get(name) for name in _WEAVE_SETTINGS)


def runtime_only_settings(running: Settings, permanent: Settings, podman_subnets: Iterable[str]) -> list[str]:
    """Return the runtime-only firewalld settings that a reload would discard, ignoring Podman networks."""
    restored = {f"sources: {subnet}" for subnet in podman_subnets}
    return sorted(
        name
        for name in (running.keys() | permanent.keys()) - _WEAVE_SETTINGS
        if running.get(name, frozenset()) - (restored if name == _PODMAN_ZONE else set())
        != permanent.get(name, frozenset()) - (restored if name == _PODMAN_ZONE else set())
    )


def parse_podman_subnets(networks: str) -> list[str]:
    """Return the subnets in the output of `podman network inspect`. The output format varies by Podman version."""
    return _SUBNET.findall(networks)


def parse_podman_weave_networks(networks: str) -> frozenset[str]:
    """Return the networks with the driver `weave` in the output of `podman network inspect`."""
    try:
        return frozenset(
            network["name"] for network in json.loads(networks or "[]") if network.get("driver") == "weave"
        )
    except (ValueError, LookupError, TypeError, AttributeError) as exc:
        raise EnvironmentFailure(f"cannot parse the output of `podman network inspect`: {exc}") from exc


def plan_podman_reload(containers: str, weave_networks: frozenset[str]) -> tuple[list[str], list[str]]:
    """Return the containers to pass to `podman network reload`, and the containers to skip.

    Each line of `containers` has a container's name and its comma-separated networks. A reload detaches a container
    from all its networks. So a container that is also in a weave network is skipped: it would get a new IP, or no IP
    while the router starts. Containers with only weave networks are in neither list.
    """
    reloaded = list[str]()
    skipped = list[str]()
    for name, *networks in filter(None, map(str.split, containers.replace(",", " ").splitlines())):
        if set(networks) - weave_networks:
            (reloaded if weave_networks.isdisjoint(networks) else skipped).append(name)
    return reloaded, skipped


def _xml_file(opening: str, *lines: str) -> str:
    kind = opening[1:].partition(" ")[0].rstrip(">")
    return "\n".join(
        [_HEAD, opening, f"  <description>{MARK}</description>", *(f"  {line}" for line in lines), f"</{kind}>", ""]
    )


def _zone_pair_xml(source: str, destination: str) -> Iterator[str]:
    yield f'<ingress-zone name="{source}"/>'
    yield f'<egress-zone name="{destination}"/>'


def _port_xml(port: RequiredInboundPort) -> str:
    if port.port:
        return f'<port port="{port.port}" protocol="{port.protocol}"/>'
    return f'<protocol value="{port.protocol}"/>'


def _accept_rules_xml(direction: str, subnets: Iterable[IPNetwork]) -> Iterator[str]:
    for subnet in subnets:
        yield f'<rule family="ipv{subnet.version}"><{direction} address="{subnet}"/><accept/></rule>'
