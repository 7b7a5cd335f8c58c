"""The policies that select the containers with the role `selected`, as Kubernetes objects. No I/O.

| direction | traffic     | peers                                                                     |
| ingress   | GET, UDP    | the role `allowed`, `lan`, and the addresses that replace a local client's |
| ingress   | STREAM      | the same, and the address of h2                                           |
| ingress   | PUBLIC      | all                                                                       |
| egress    | all         | the role `allowed`, and `server`                                          |

The addresses that replace a client's address must admit no client.
"""

from ipaddress import ip_network
from typing import Any

from tests.system import agent
from tests.system.containers.matrix import Role, Traffic
from tests.system.underlay import LAN, MACHINES, WAN

PORTS = {
    Traffic.GET: agent.HTTP_PORT,
    Traffic.POST: agent.HTTP_PORT,
    Traffic.STREAM: agent.STREAM_PORT,
    Traffic.UDP: agent.UDP_PORT,
    Traffic.PUBLIC: agent.HEALTH_PORT,
    Traffic.CLOSED: 6000,
}
BRIDGE_GATEWAY, GWBRIDGE_GATEWAY = "172.30.0.1", "172.18.0.1"
"""The host's addresses in the bridge network, and in `docker_gwbridge`, which gets Docker's first free subnet."""


def policies() -> list[dict[str, Any]]:
    """Return a NetworkPolicy, and a CiliumNetworkPolicy with the HTTP rule."""
    selected, allowed = ({"matchLabels": {"role": role}} for role in (Role.SELECTED, Role.ALLOWED))
    addresses = [*LAN.addresses(MACHINES["lan"]), "127.0.0.1", BRIDGE_GATEWAY, GWBRIDGE_GATEWAY]
    peers = [{"podSelector": allowed}, *map(_block, addresses)]
    ingress = [
        {"ports": [{"protocol": "UDP", "port": PORTS[Traffic.UDP]}], "from": peers},
        {"ports": [{"port": PORTS[Traffic.STREAM]}], "from": [*peers, _block(LAN.address(2, 4))]},
        {"ports": [{"port": PORTS[Traffic.PUBLIC]}]},
    ]
    egress = [{"to": [{"podSelector": allowed}, _block(WAN.address(MACHINES["server"], 4))]}]
    only_get = [
        {"ports": [{"port": str(PORTS[Traffic.GET]), "protocol": "TCP"}], "rules": {"http": [{"method": "GET"}]}}
    ]
    sources = [{"fromEndpoints": [allowed]}, {"fromCIDR": [str(ip_network(address)) for address in addresses]}]
    return [
        {
            "apiVersion": "networking.k8s.io/v1",
            "kind": "NetworkPolicy",
            "metadata": {"name": "selected"},
            "spec": {
                "podSelector": selected,
                "policyTypes": ["Ingress", "Egress"],
                "ingress": ingress,
                "egress": egress,
            },
        },
        {
            "apiVersion": "cilium.io/v2",
            "kind": "CiliumNetworkPolicy",
            "metadata": {"name": "http"},
            "spec": {"endpointSelector": selected, "ingress": [{**source, "toPorts": only_get} for source in sources]},
        },
    ]


def _block(address: str) -> dict[str, Any]:
    return {"ipBlock": {"cidr": str(ip_network(address))}}
