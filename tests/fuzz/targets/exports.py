"""What another router publishes about exported services. Allowed: values that survive the wire and can be imported."""

from contextlib import suppress
from ipaddress import ip_address

from weave.controllers.lww import VersionedValue
from weave.dns.cluster.zone import ClusterZone
from weave.features.clusters.exports import state
from weave.features.clusters.exports.gossip import CLUSTERSET_IPS, EXPORTS, Export, ExportedBackend, ExportedPort
from weave.features.clusters.gossip import decode_cluster
from weave.model.names import PeerName
from weave.traffic.balancing.hosts import UsableBackendHosts
from weave.wire import WireError

PEER, KEY, ADDRESS = PeerName("e1"), "shop/web", ip_address("10.40.0.1")
HOSTS = state.ClusterSet({PEER: decode_cluster("east 10.40.0.0/13")}, UsableBackendHosts(PEER, frozenset({PEER})))


def target(data: bytes) -> None:
    with suppress(WireError):
        entry = CLUSTERSET_IPS.decode(KEY, data)
        assert CLUSTERSET_IPS.decode(KEY, CLUSTERSET_IPS.encode(entry)) == entry
    try:
        export = EXPORTS.decode(KEY, data)
    except WireError:
        return
    assert EXPORTS.decode(KEY, EXPORTS.encode(export)) == export
    service = state.merge_exports(KEY, {PEER: export}, HOSTS)
    assert service is not None
    state.build_import_pools(service, [ADDRESS], HOSTS)
    ClusterZone("clusterset.local", (), is_clusterset=True).set_service_records(
        KEY, state.build_clusterset_dns_data(KEY, service, [ADDRESS], HOSTS)
    )


SEEDS: list[bytes] = [
    CLUSTERSET_IPS.encode(VersionedValue(2, (ADDRESS,))),
    *(
        EXPORTS.encode(
            Export(
                (ExportedPort("http", "tcp", 80), ExportedPort("", "udp", 70, 72)),
                is_headless=is_headless,
                labels={"a": "b"},
                backends=(ExportedBackend(ADDRESS, "web-0", (8080, 70)),),
            )
        )
        for is_headless in (False, True)
    ),
]
