"""Turn cells into probes for the agents, and the agents' replies into results."""

import json
from collections.abc import Iterable
from typing import Any

from tests.system.containers.deployment import Deployment, external_ip, published_port
from tests.system.containers.kernel_state import list_interfaces
from tests.system.containers.matrix import HOSTS, PUBLISHED_PATHS, Cell, Container, Path, Traffic
from tests.system.containers.model import Source
from tests.system.containers.policies import PORTS
from tests.system.replies import Reply


class Prober:
    """Probes with the addresses that the lab had when the prober was created."""

    def __init__(self, site: Deployment) -> None:
        self._site = site
        self._attachments = dict(site.attachments)
        self._addresses = {name: set(addresses) for name, addresses in site.underlay.addresses.items()}
        for container in site.attachments:
            self._addresses[container.name] = _addresses(list_interfaces(site, container))
        listings = (site.underlay.run(host, "ip", "-json", "address") for host in HOSTS)
        self._host_addresses = _addresses(interface for listing in listings for interface in json.loads(listing))

    def probe(self, cells: Iterable[Cell], timeout_s: float) -> dict[Cell, Reply]:
        """Probe all cells at once."""
        batches: dict[str, list[Cell]] = {}
        for cell in cells:
            batches.setdefault(cell.client.name, []).append(cell)
        for client, batch in batches.items():
            self._site.agents[client].send("probe", [self._describe(cell) for cell in batch], timeout_s)
        return {
            cell: self._parse(cell, text)
            for client, batch in batches.items()
            for cell, [text] in zip(batch, self._site.agents[client].receive(), strict=True)
        }

    def _describe(self, cell: Cell) -> dict[str, Any]:
        address, port = self._destination(cell), PORTS[cell.traffic]
        if cell.path in PUBLISHED_PATHS:
            assert isinstance(cell.server, Container)
            port = published_port(cell.server, cell.traffic)
        return {
            "address": address,
            "port": port,
            "family": 6 if ":" in address else 4,
            "traffic": (Traffic.GET if cell.traffic in (Traffic.PUBLIC, Traffic.CLOSED) else cell.traffic).name,
            "resolver": None,
            "count": 1,
            "rounds": 1,
            "hold": False,
            "resume": False,
        }

    def _destination(self, cell: Cell) -> str:
        server = cell.server
        if cell.path is Path.PUBLISHED_LOOPBACK:
            return "127.0.0.1"
        if not isinstance(server, Container) or cell.path in PUBLISHED_PATHS:
            addresses = self._addresses[server.host or server.name]
            return next(address for address in addresses if (":" in address) == (cell.path is Path.PUBLISHED_IPV6))
        if cell.network is None:
            return external_ip(server)
        if cell.path is Path.SERVICE:
            return self._site.service_ips[server, cell.network]
        return self._attachments[server].addresses[cell.network]

    def _parse(self, cell: Cell, text: str) -> Reply:
        if text.startswith("!"):
            return Reply(error=text[1:])
        server, source = text.split()
        client = cell.client
        is_other_host = client.host != cell.server.host
        candidates = {
            Source.CLIENT: self._addresses[client.name] if is_other_host or isinstance(client, Container) else set(),
            Source.CLIENT_HOST: self._addresses[client.host] if is_other_host and client.host else set(),
            Source.REPLACED: self._host_addresses,
        }
        return Reply(server, next((kind for kind, addresses in candidates.items() if source in addresses), source))


def _addresses(interfaces: Iterable[dict[str, Any]]) -> set[str]:
    return {address["local"] for interface in interfaces for address in interface["addr_info"]}
