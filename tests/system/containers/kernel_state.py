"""Read the interfaces of the containers, and weave's nftables tables in a form that is the same for new containers.

A new container has new IPs, MACs and interfaces. The lines name their owner instead, so what remains of a removed
container shows as a difference.
"""

import json
import re
from collections.abc import Iterator, Mapping
from typing import Any

from tests.system.containers.deployment import Deployment
from tests.system.containers.matrix import HOSTS, Container
from tests.system.properties.kernel_state import table_lines
from weave.lab import kernel

_WORD = re.compile(r"[\w.:-]+")
_INLINE_SET = re.compile(r"\{ ([^{}]*) \}")
_RANDOM = re.compile(
    r"(?<=ether [sd]addr )[0-9a-f:]{17}|(?<=ether daddr set )[0-9a-f:]{17}"  # the MAC of the HTTP proxy
    r'|(?<=comment )"[0-9a-f]{16}"'  # the hash of a table's content
    r"|(?<=weave-h[rt]x)\d+"  # the ifindex of a bridge, in the name of the proxy's port
)
_OWN_PORT = 'set unrelated_ports: "weave-'
"""The hold never applies to the ports of the HTTP proxy, so it does not matter whether they have been released."""
_FORWARDING_GUARD = re.compile(r'.*"weave has enabled forwarding only for its VIPs"\n')
"""This rule exists only if the router has enabled IP forwarding before the runtime, so the boot order decides."""


def list_interfaces(site: Deployment, container: Container) -> list[dict[str, Any]]:
    """Return the veth interfaces of a container, as `ip address` describes them."""
    listing = kernel.run("nsenter", f"--net={site.attachments[container].netns}", "ip", "-json", "address")
    return [interface for interface in json.loads(listing) if "link_index" in interface]


def read(site: Deployment) -> set[str]:
    """Return the lines of weave's tables on both hosts."""
    lines = set()
    for host in HOSTS:
        owners = dict(_owners(site, host))
        with site.lab.npc_paused(host):  # it renews a set twice a second, and nft starts over after each change
            ruleset = site.underlay.run(host, "nft", "--stateless", "list", "ruleset")
        for line in table_lines(_FORWARDING_GUARD.sub("", ruleset)):
            normal = _normalize(line, owners)
            if "weave" in line.partition(",")[0] and _OWN_PORT not in normal:
                lines.add(f"{host}: {normal}")
    return lines


def _normalize(line: str, owners: Mapping[str, str]) -> str:
    named = _WORD.sub(lambda word: owners.get(word[0], word[0]), " ".join(line.split()))
    stable = _RANDOM.sub("<random>", named)
    return _INLINE_SET.sub(lambda elements: f"{{ {', '.join(sorted(elements[1].split(', ')))} }}", stable)


def _owners(site: Deployment, host: str) -> Iterator[tuple[str, str]]:
    """Yield each IP, MAC and host-side interface of the containers, with the name of its container."""
    links = {link["ifindex"]: link["ifname"] for link in json.loads(site.underlay.run(host, "ip", "-json", "link"))}
    for container, attachment in site.attachments.items():
        for interface in list_interfaces(site, container):
            addresses = {address["local"] for address in interface["addr_info"]}
            if container.host == host:
                yield links[interface["link_index"]], f"<veth of {container.name}>"
            elif addresses.isdisjoint(attachment.addresses.values()):
                continue  # docker_gwbridge has the same addresses on every host
            yield interface["address"], f"<MAC of {container.name}>"
            yield from ((address, f"<IP of {container.name}>") for address in addresses)
