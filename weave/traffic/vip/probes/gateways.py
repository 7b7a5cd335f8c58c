"""Probe the default gateway by ARP or NDP, so that an owner that cannot reply to routed clients yields its VIPs.

The monitor has no timer: each lease renewal reads the answer to the previous probe, and sends the next probe.
"""

import logging
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Protocol

from weave.errors import EnvironmentFailure
from weave.logs import fields
from weave.model.addresses import IPAddress
from weave.traffic.vip.core.eligibility import Nic
from weave.traffic.vip.limits import MISSED_GATEWAY_PROBES

log = logging.getLogger("weave.vip")


class Prober(Protocol):
    """The interface through which the monitor sends its probes."""

    def send_probe(self, nic: Nic, address: IPAddress) -> int:
        """Send an ARP or NDP query for an address, and return the probe's number."""

    def read_reply(self, nic: Nic, address: IPAddress, probe: int) -> object | None:
        """Return the reply for `address` received since probe number `probe` was sent; None if there is none."""


@dataclass(slots=True)
class _Gateway:
    address: IPAddress
    last_probe: int | None = None
    missed_probe_count: int = 0
    is_reachable: bool | None = None


class GatewayMonitor:
    """Tracks whether the default gateway of each NIC answers."""

    def __init__(self, prober: Prober) -> None:
        self._prober = prober
        self._gateways: dict[Nic, _Gateway] = {}

    @property
    def reachability(self) -> dict[Nic, bool]:
        """Return whether each probed gateway answers. A gateway is missing until its probes have a result."""
        return {
            nic: gateway.is_reachable for nic, gateway in self._gateways.items() if gateway.is_reachable is not None
        }

    def probe(self, addresses: Mapping[Nic, IPAddress]) -> None:
        """Read the answers to the last probes, and probe these gateways. Forget all other gateways."""
        before, self._gateways = self._gateways, {}
        for nic, address in addresses.items():
            gateway = before[nic] if nic in before and before[nic].address == address else _Gateway(address)
            self._gateways[nic] = gateway
            self._read_answer(nic, gateway)
            try:
                gateway.last_probe = self._prober.send_probe(nic, address)
            except EnvironmentFailure as exc:  # a NIC that is down makes this host ineligible at the next election
                log.debug("cannot probe the default gateway", extra=fields(interface=nic.ifname, reason=exc))
                gateway.last_probe = None

    def _read_answer(self, nic: Nic, gateway: _Gateway) -> None:
        if gateway.last_probe is None:
            return
        if self._prober.read_reply(nic, gateway.address, gateway.last_probe) is not None:
            gateway.missed_probe_count = 0
            gateway.is_reachable = True
            return
        gateway.missed_probe_count += 1
        if gateway.missed_probe_count == MISSED_GATEWAY_PROBES:
            gateway.is_reachable = False
            log.warning(
                "the default gateway does not answer ARP or NDP",
                extra=fields(gateway=gateway.address, interface=nic.ifname),
            )
