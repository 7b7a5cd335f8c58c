"""The name of a service has the service's address alone, in the networks of the service."""

from weave.dns.labels import labels_of
from weave.dns.records.record_store import RecordStore
from weave.model.addresses import parse_address, parse_network
from weave.model.names import PeerName

ME, OTHER = PeerName("00:00:00:00:00:01"), PeerName("00:00:00:00:00:02")
SERVICE, HERE, THERE = map(parse_address, ("10.32.0.99", "10.32.0.1", "10.40.1.1"))
BACK = parse_network("10.40.1.0/24")


def record_store() -> RecordStore:
    """Return a catalogue with two containers called web, one of which is in the network `back`."""
    made = RecordStore(me=ME, network_of=lambda address: "back" if address in BACK else "")
    made.entries_changed([(ME, *made.add("c1", "web", HERE)), (OTHER, *made.add("c2", "web", THERE))])
    made.reachable(frozenset({ME, OTHER}))
    return made


def found(names: RecordStore, network: str) -> list[str]:
    return [str(item.address) for item in names.resolve_in_networks(labels_of("web.weave.local."), (network,))]


def test_a_service_takes_the_name_of_its_containers_in_its_own_network_only() -> None:
    names = record_store()
    names.set_service_ips("web", [SERVICE])
    assert found(names, "") == [str(SERVICE)]
    assert found(names, "back") == [str(THERE)]
    assert names.addresses("web") == [SERVICE]
    names.set_service_ips("web", [])
    assert found(names, "") == [str(HERE)]


def test_a_service_keeps_its_name_when_users_remove_names() -> None:
    names = record_store()
    names.set_service_ips("web", [SERVICE])
    assert len(names.remove(None, "web", None)) == 1, "that of the container alone"


def test_a_name_that_is_too_long_for_our_domain_is_left_out() -> None:
    names = RecordStore(me=ME, domain=".".join(["a" * 60] * 4))
    names.set_service_ips("b" * 63, [SERVICE])
    names.set_service_ips("web", [SERVICE])
    assert names.addresses("web") == [SERVICE]
