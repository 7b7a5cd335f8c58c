"""The network policies of a lab, as Kubernetes objects. No I/O."""

from collections.abc import Iterable
from typing import Any

from tests.system.agent import HTTP_PORT, STREAM_PORT, UDP_PORT
from tests.system.matrix import Setup
from tests.system.underlay import LAN, OTHER_LAN, WAN

BACKENDS = {"matchLabels": {"role": "backend"}}
FRIENDS = {"matchLabels": {"role": "friend"}}


def policies(setup: Setup, bridge_addresses: Iterable[str]) -> list[dict[str, Any]]:
    """Return the policies of the backends. The fields `policy` and `http_rules` of `Setup` say what they allow."""
    udp_clients = [
        *LAN.prefixes,
        *OTHER_LAN.prefixes,
        *(f"{address}/{128 if ':' in address else 32}" for address in sorted(bridge_addresses)),
    ]
    tcp_clients = [*udp_clients, *WAN.prefixes]

    def rule(protocol: str, port: int, blocks: list[str]) -> dict[str, Any]:
        peers = [{"podSelector": FRIENDS}, *({"ipBlock": {"cidr": block}} for block in blocks)]
        return {"ports": [{"protocol": protocol, "port": port}], "from": peers if setup.policy else []}

    rules = [rule("UDP", UDP_PORT, udp_clients), rule("TCP", STREAM_PORT, tcp_clients)]
    if not setup.http_rules:
        rules.append(rule("TCP", HTTP_PORT, tcp_clients))
    found = [
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": "backends"},
            "spec": {"podSelector": BACKENDS, "ingress": rules},
        }
    ]
    if setup.http_rules:
        ports = [{"ports": [{"port": str(HTTP_PORT), "protocol": "TCP"}], "rules": {"http": [{"method": "GET"}]}}]
        sources = [{"fromEndpoints": [FRIENDS]}, {"fromCIDR": tcp_clients}] if setup.policy else [{}]
        ingress = [{**source, "toPorts": ports} for source in sources]
        found.append(
            {
                "apiVersion": "cilium.io/v2",
                "kind": "CiliumNetworkPolicy",
                "metadata": {"name": "http"},
                "spec": {"endpointSelector": BACKENDS, "ingress": ingress},
            }
        )
    return found
