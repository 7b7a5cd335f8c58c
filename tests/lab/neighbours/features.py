"""Turn on weave's features of the packet path, symmetrically on both hosts, and list the probes that show them at work.

| container | role |
| --- | --- |
| web | backend of the service shopN, which has an external IP and is published on the other host; has HTTP rules |
| client | is masqueraded by its own host |
| bank | has an egress IP |
| mail | is masqueraded by the other host (`--via`); the policy of web denies it |
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from tests.lab.neighbours.hosts import GATEWAY, Host
from tests.lab.neighbours.prober import BLOCKED, TCP_AND_UDP, Probe
from tests.system.agent import HTTP_PORT, STREAM_PORT, UDP_PORT
from tests.system.deployment import DEADLINE_S
from weave.api.client import Client
from weave.api.policy_change import PolicyChange, encode_policy_change

EGRESS_IP = "198.51.100.60"
SERVICE_PORT_OFFSET = 20000
SERVICE_PORTS = " ".join(
    f"{port + SERVICE_PORT_OFFSET}:{port}/{protocol}"
    for port, protocol in ((STREAM_PORT, "tcp"), (HTTP_PORT, "tcp"), (UDP_PORT, "udp"))
)
WITH_HTTP = (*TCP_AND_UDP, "GET")
HTTP_DENIED = "!HTTP 403"
OUTBOUND_ROLES = ("client", "bank", "mail")
_PORT_RULES = [
    {"ports": [{"port": str(STREAM_PORT), "protocol": "TCP"}, {"port": str(UDP_PORT), "protocol": "UDP"}]},
    {"ports": [{"port": str(HTTP_PORT), "protocol": "TCP"}], "rules": {"http": [{"method": "GET"}]}},
]
POLICY = {
    "apiVersion": "cilium.io/v2",
    "kind": "CiliumNetworkPolicy",
    "metadata": {"name": "web", "namespace": "default"},
    "spec": {
        "endpointSelector": {"matchLabels": {"role": "web"}},
        "ingress": [
            {"fromEndpoints": [{"matchLabels": {"role": "client"}}], "toPorts": _PORT_RULES},
            {"fromEntities": ["world", "host", "remote-node"], "toPorts": _PORT_RULES},
        ],
    },
}


def apply_policy(router: Client, policy: Mapping[str, Any]) -> None:
    """Add a policy to the network's set. `weave policy apply` would roll back if weave-npc starts slowly."""
    objects = {f"{policy['kind']} default/{policy['metadata']['name']}": json.dumps(policy)}
    body = encode_policy_change(PolicyChange({}, int(DEADLINE_S), set_objects=objects))
    started: Any = router.request_json("PUT", "policy", "change", body=body, timeout_s=DEADLINE_S)
    router.request_or_raise("POST", "policy", "change", started["Change"], timeout_s=DEADLINE_S)


def external_ip(host: Host) -> str:
    """Return the external IP of the service whose backend is on this host."""
    return f"198.51.100.5{host.number}"


def service_probe(client: str, address: str, expected: str, source: str = "") -> Probe:
    """Return a probe of all ports of a service."""
    return Probe(client, address, expected, WITH_HTTP, SERVICE_PORT_OFFSET, source)


class Features:
    """Starts the routers and the containers, and records the containers' IPs."""

    def __init__(self, first: Host, second: Host, router_options: Sequence[str]) -> None:
        self.host_pairs = ((first, second), (second, first))
        self.ips: dict[str, str] = {}
        for host in (first, second):
            host.net.lab.start(host.name, options=[*router_options, f"--docker={host.directory}/docker.sock"])
        first.net.connected(first.name, second.name, deadline_s=DEADLINE_S)
        for host, other in self.host_pairs:
            self._configure(host, other)
        first.weave(f"egress add {EGRESS_IP} --from=label:role=bank")
        self.ips["device"] = first.weave(f"service add device {SERVICE_PORTS} --to={GATEWAY} --via={second.name}")
        apply_policy(first.net.lab.client(first.name), POLICY)
        denied = [Probe("client1", self.ips[server], HTTP_DENIED, ["POST"]) for server in ("web1", "web2")]
        first.prober.verify("while weave-npc starts", denied)

    def _configure(self, host: Host, other: Host) -> None:
        host.weave("expose")
        for role in ("web", *OUTBOUND_ROLES):
            name = f"{role}{host.number}"
            options = ("--default-route", f"--label=role={role}", f"--label=name={name}")
            self.ips[name] = host.net.lab.weave(host.name, "attach", *options, host.add_namespace(role)).strip()
        host.weave(f"egress add --via={other.name} --from=label:name=mail{host.number}")
        host.weave(
            f"service add shop{host.number} {SERVICE_PORTS} --of=label:name=web{host.number} "
            f"--external-ip={external_ip(host)} --publish={other.name}"
        )

    def probes(self) -> Iterator[Probe]:
        """Yield the probes that stay within the LAN, which no neighbour routes or filters."""
        for host, other in self.host_pairs:
            web, client, bank, mail = (f"{role}{host.number}" for role in ("web", *OUTBOUND_ROLES))
            resolver = host.net.report(host.name)["DNS"]["Address"].rpartition(":")[0]
            for number in (host.number, other.number):
                server, reply = self.ips[f"web{number}"], f"web{number} {self.ips[client]}"
                yield Probe(client, server, reply, WITH_HTTP)
                yield Probe(client, server, HTTP_DENIED, ["POST"])
                yield Probe(
                    client, f"shop{number}.weave.local", reply, WITH_HTTP, SERVICE_PORT_OFFSET, resolver=resolver
                )
                yield Probe(mail, server, BLOCKED, WITH_HTTP)
            yield Probe(client, GATEWAY, f"gateway {host.ip}")
            yield Probe(bank, GATEWAY, f"gateway {EGRESS_IP}")
            yield Probe(mail, GATEWAY, f"gateway {other.ip}")
            yield service_probe(client, self.ips["device"], "gateway")
            yield service_probe("gateway", external_ip(host), f"{web} {GATEWAY}")
            yield service_probe("gateway", other.ip, f"{web} {GATEWAY}")
