"""The connections of backends, as `weave drain` counts them."""

import sys

from weave.api.traffic.services import HealthCheck, ServicePort, ServiceSpec
from weave.model.addresses import parse_address
from weave.system.linux.tcp_sockets import parse_tcp_sockets
from weave.traffic.services.backends.sockets import count_backend_connections, count_established_sockets
from weave.traffic.services.gossip import Backend, BackendState, Service

BACKEND = parse_address("10.32.0.2")


def line(local: str, port: int, remote: str, state: str = "01") -> str:
    def words(address: str) -> str:
        packed = parse_address(address).packed if "ffff" not in address else bytes.fromhex(address)
        return "".join(f"{int.from_bytes(packed[at : at + 4], sys.byteorder):08X}" for at in range(0, len(packed), 4))

    return f"   0: {words(local)}:{port:04X} {words(remote)}:9C40 {state} 00000000:00000000 00:0 0 0 0 7\n"


def test_only_established_connections_of_other_machines_to_the_target_port_count() -> None:
    mapped = "00000000000000000000ffff"
    table = (
        "  sl  local_address rem_address   st tx_queue\n"
        + line("10.32.0.2", 8080, "192.0.2.9")
        + line(mapped + "0a200002", 8080, mapped + "c0000209")
        + line("10.32.0.2", 8080, "192.0.2.9", state="06")
        + line("10.32.0.2", 8080, "10.32.0.2")
        + line("10.32.0.2", 22, "192.0.2.9")
    )
    service = Service(ServiceSpec("shop", (ServicePort(80, 8080),), "web", HealthCheck("tcp", 8080)), ())
    sockets = count_established_sockets(parse_tcp_sockets(table))
    assert count_backend_connections(service, [Backend(BACKEND, BackendState.DRAINING)], sockets) == 2
