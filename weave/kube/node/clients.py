"""Async clients for the router and the policy controller of this node. Each request runs in a thread.

A request raises `Refused` if the router rejects it, and `Unreachable` if the router does not respond. Both exceptions
are subclasses of `LocalError`.
"""

from collections.abc import Callable, Mapping, Set
from dataclasses import dataclass
from functools import partial
from pathlib import Path
from typing import TYPE_CHECKING, cast

import trio

from weave.api.client import Client, Refused, Unreachable, decode_json
from weave.kube.node.record.reclaim import MeshView
from weave.kube.resource import as_list, as_mapping

if TYPE_CHECKING:
    from weave.api.exports import ServiceImportListReport
    from weave.api.http.http1 import HttpResponse
    from weave.api.report import Report

STATUS_DEADLINE_S = 5.0
OPERATION_DEADLINE_S = 60.0


@dataclass(frozen=True, slots=True)
class ExternalIpState:
    """The state of the services' external IPs, as the local router reports it."""

    has_all_services: bool
    """The router has the complete list of services."""
    announced_ips: frozenset[str]
    """The IPs that this node announces."""
    unannounced_reasons: Mapping[str, str]
    """The reason why no node can announce an IP, by IP."""


class _UnixSocketClient:
    """A client for the API on one unix socket."""

    def __init__(self, socket: Path) -> None:
        self._client = Client(socket)

    async def _request(self, method: str, *path: str) -> HttpResponse:
        return await _run_in_thread(partial(self._client.request, method, *path, timeout_s=STATUS_DEADLINE_S))


class RouterClient(_UnixSocketClient):
    """A client of the router's control API."""

    async def is_ready(self) -> bool:
        """Return whether the router is ready."""
        try:
            response = await self._request("GET", "status")
        except Unreachable:
            return False
        return response.status == 200

    async def status_report(self) -> Report:
        """Return the router's status report."""
        return await _run_in_thread(self._client.report)

    async def attachments(self) -> list[object]:
        """Return the containers on this node's bridge."""
        return as_list(await self._request_json("GET", "attachments"))

    async def secondary_interfaces(self) -> list[object]:
        """Return the secondary interfaces of this node's containers."""
        return as_list(await self._request_json("GET", "extras"))

    async def send_pod_interfaces(self, message: Mapping[str, object]) -> bool:
        """Send the desired interfaces of pods; return whether the router now has the complete list of pods."""
        return as_mapping(await self._request_json("POST", "pods", message)).get("complete") is True

    async def add_dns_name(self, owner: str, fqdn: str, address: str) -> None:
        """Register a DNS name."""
        await self._request_or_raise("PUT", "name", owner, address, body={"fqdn": fqdn})

    async def remove_dns_name(self, owner: str, fqdn: str, address: str) -> None:
        """Remove a DNS name."""
        await _run_in_thread(
            partial(
                self._client.request_or_raise,
                "DELETE",
                "name",
                owner,
                address,
                query={"fqdn": fqdn},
                timeout_s=OPERATION_DEADLINE_S,
            )
        )

    async def send_dns_services(self, message: Mapping[str, object]) -> None:
        """Send Kubernetes services to the router's cluster DNS; `weave.kube.delta` describes the message."""
        await self._request_or_raise("POST", "services", body=message)

    async def send_load_balancers(self, message: Mapping[str, object]) -> ExternalIpState:
        """Send the router the services that have external IPs; return the state of these IPs."""
        response = as_mapping(await self._request_json("POST", "load-balancers", message))
        return ExternalIpState(
            response.get("complete") is True,
            frozenset(map(str, as_list(response.get("held")))),
            {address: str(why) for address, why in as_mapping(response.get("vacant")).items()},
        )

    async def set_cordoned(self, *, is_cordoned: bool) -> None:
        """Make the router leave its VIPs to other nodes, or stop doing so."""
        await self._request_or_raise("PUT" if is_cordoned else "DELETE", "cordon")

    async def send_exports(self, message: Mapping[str, object]) -> tuple[bool, dict[str, str]]:
        """Send exported services to the router.

        Return whether the router now has all exported services, and the reason for each export that it refused.
        """
        response = as_mapping(await self._request_json("POST", "exports", message))
        return response.get("complete") is True, {key: str(why) for key, why in as_mapping(response["refused"]).items()}

    async def service_imports(self) -> ServiceImportListReport:
        """Return the services that the router imports from all clusters."""
        return cast("ServiceImportListReport", await self._request_json("GET", "imports"))

    async def peer_name_and_uid(self) -> tuple[str, int]:
        """Return the router's peer name, and a number that changes with each restart."""
        router = (await self.status_report())["Router"]
        return router["Name"], router["UID"]

    async def mesh_view(self) -> MeshView:
        """Return the peers that the router reaches, and the owners in its IPAM rings."""
        report = await self.status_report()
        rings = [ring for ring in (report["IPAM"], report["IPAM6"]) if ring is not None]
        return MeshView(
            reachable={peer["Name"] for peer in report["Router"]["Peers"] if peer["Reachable"]},
            ring_owners={owner["Peer"]: owner["Nickname"] for ring in rings for owner in ring["Owners"]},
            admits_only_nodes=report["Router"].get("MembersOnly", False),
        )

    async def add_targets(self, targets: Set[str]) -> None:
        """Make the router dial these peer addresses too."""
        await self._request_or_raise("POST", "connect", body={"peer": sorted(targets), "replace": False})

    async def remove_targets(self, targets: Set[str]) -> None:
        """Make the router stop dialling these peer addresses."""
        await self._request_or_raise("POST", "forget", body={"peer": sorted(targets)})

    async def expose_host(self) -> None:
        """Give the host an address on the pod network, and masquerade the pods' outbound traffic."""
        await self._request_or_raise("POST", "expose", body={"masquerade": True})

    async def take_over_ranges(self, peer: str) -> None:
        """Take over the addresses of a deleted node, if it owned any. Its machine may still answer probes."""
        try:
            await self._request_or_raise("DELETE", "peer", peer, body={"force": True})
        except Refused as exc:
            if exc.status != 404:
                raise

    async def stop(self) -> None:
        """Stop the router, leaving its kernel configuration in place."""
        await self._request_or_raise("POST", "stop", body={"wipe": False})

    async def _request_json(self, method: str, path: str, body: Mapping[str, object] | None = None) -> object:
        return await _run_in_thread(
            partial(self._client.request_json, method, path, body=body, timeout_s=STATUS_DEADLINE_S)
        )

    async def _request_or_raise(self, method: str, *path: str, body: Mapping[str, object] | None = None) -> None:
        await _run_in_thread(
            partial(self._client.request_or_raise, method, *path, body=body, timeout_s=OPERATION_DEADLINE_S)
        )


class PolicyControllerClient(_UnixSocketClient):
    """A client of the policy controller's status API."""

    async def has_loaded_rules(self) -> bool:
        """Return whether the policy controller has loaded the rules that block a new pod until its policies apply."""
        try:
            status = decode_json(await self._request("GET", "policy", "status"))
        except Unreachable:
            return False
        return as_mapping(as_mapping(status).get("kernel")).get("stands") is True


async def _run_in_thread[T](request: Callable[[], T]) -> T:
    return await trio.to_thread.run_sync(request, abandon_on_cancel=True)
