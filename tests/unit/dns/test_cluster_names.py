"""A server that answers for a Kubernetes cluster too: messages in, messages out."""

from ipaddress import ip_address, ip_network

import dns.message
import dns.rrset

from tests.unit.dns.cluster.zone_examples import DOCUMENTS
from tests.unit.dns.support import CLIENT, RANGES, ask, make_query, rcode, read, records, small_catalogue
from weave.dns.cluster.services import parse_service
from weave.dns.cluster.zone import ClusterZone
from weave.dns.forwarder.relay import build_servfail
from weave.dns.responder import ForwardedQuery, Responder

INSIDE = {"namespace": "default", "name": "inside", "external_name": "c1.weave.local"}


def cluster_responder() -> Responder:
    record_store = small_catalogue()
    record_store.cluster = ClusterZone("cluster.local", [ip_network("10.32.0.0/12")])
    for document in (*DOCUMENTS, INSIDE):
        record_store.cluster.set_service_records(str(document["name"]), parse_service(document))
    record_store.kubernetes_services_changed()
    return Responder(record_store, clients=RANGES)


def test_services_are_answered_beside_our_own_names() -> None:
    responder = cluster_responder()
    assert records(ask(responder, "kubernetes.default.svc.cluster.local")) == ["A 10.3.0.1"]
    assert records(ask(responder, "v4.weave.local")) == ["A 10.32.0.4"]
    assert rcode(ask(responder, "web.shop.svc.cluster.local")) == "NXDOMAIN"


def test_addresses_of_a_service_are_found_as_a_person_types_it() -> None:
    record_store = cluster_responder()._record_store
    for name in ("kubernetes.default.svc.cluster.local", "Kubernetes.default.svc.cluster.local."):
        assert record_store.addresses(name) == [ip_address("10.3.0.1"), ip_address("fd00:3::1")]
    assert record_store.addresses("v4") == [ip_address("10.32.0.4")]
    for name in ("nobody.default.svc.cluster.local", "foo.default.svc.cluster.local", "a..cluster.local"):
        assert record_store.addresses(name) == []


def test_the_name_that_kubernetes_has_for_an_address_goes_first() -> None:
    responder = cluster_responder()
    assert records(ask(responder, "100.0.32.10.in-addr.arpa", "PTR")) == [
        "PTR my-pet.headless.default.svc.cluster.local."
    ]
    assert records(ask(responder, "4.0.32.10.in-addr.arpa", "PTR")) == ["PTR v4.weave.local."]


def test_a_deleted_service_is_not_answered_from_a_cached_reply() -> None:
    responder = cluster_responder()
    assert records(ask(responder, "kubernetes.default.svc.cluster.local"))
    assert responder._record_store.cluster is not None
    responder._record_store.cluster.set_service_records("kubernetes", None)
    responder._record_store.kubernetes_services_changed()
    assert rcode(ask(responder, "kubernetes.default.svc.cluster.local")) == "NXDOMAIN"


def test_an_alias_of_a_weave_name_includes_its_addresses() -> None:
    reply = ask(cluster_responder(), "inside.default.svc.cluster.local")
    assert records(reply) == ["CNAME c1.weave.local.", "A 10.32.0.1"]


def aliases(responder: Responder, **targets: str) -> Responder:
    """Add services of type ExternalName."""
    assert responder._record_store.cluster is not None
    for name, target in targets.items():
        responder._record_store.cluster.set_service_records(
            name, parse_service({"namespace": "default", "name": name, "external_name": target})
        )
    responder._record_store.kubernetes_services_changed()
    return responder


def test_an_alias_of_an_alias_comes_with_its_addresses() -> None:
    responder = aliases(
        cluster_responder(),
        a="b.default.svc.cluster.local",
        b="kubernetes.default.svc.cluster.local",
        c="inside.default.svc.cluster.local",
    )
    reply = ask(responder, "a.default.svc.cluster.local")
    assert records(reply) == [
        "CNAME b.default.svc.cluster.local.",
        "CNAME kubernetes.default.svc.cluster.local.",
        "A 10.3.0.1",
    ]
    assert [str(rrset.name) for rrset in reply.answer] == [
        f"{name}.default.svc.cluster.local." for name in ("a", "b", "kubernetes")
    ]
    assert records(ask(responder, "c.default.svc.cluster.local"))[-1] == "A 10.32.0.1"


def test_aliases_in_a_circle_are_a_failure_and_not_the_end() -> None:
    responder = aliases(
        cluster_responder(),
        a="b.default.svc.cluster.local",
        b="a.default.svc.cluster.local",
        me="me.default.svc.cluster.local",
    )
    for name in ("a", "me"):
        assert rcode(ask(responder, f"{name}.default.svc.cluster.local")) == "SERVFAIL"


def test_an_alias_of_an_alias_of_another_domain_is_asked_upstream_and_joined() -> None:
    query = make_query("far.default.svc.cluster.local", use_edns=0, payload=1232)
    responder = aliases(cluster_responder(), far="foo.default.svc.cluster.local")
    forward = responder.handle_datagram(query.to_wire(), CLIENT)
    assert isinstance(forward, ForwardedQuery)
    upstream = dns.message.make_response(make_query("www.example.com", id=forward.query.id))
    upstream.answer = [dns.rrset.from_text("www.example.com.", 60, "IN", "A", "192.0.2.53")]
    assert records(read(forward.build_client_reply(upstream.to_wire()), query)) == [
        "CNAME foo.default.svc.cluster.local.",
        "CNAME www.example.com.",
        "A 192.0.2.53",
    ]


def test_an_alias_is_all_for_who_wants_no_address() -> None:
    for qtype in ("CNAME", "MX"):
        assert records(ask(cluster_responder(), "foo.default.svc.cluster.local", qtype)) == ["CNAME www.example.com."]


def forwarded() -> tuple[dns.message.QueryMessage, ForwardedQuery]:
    query = make_query("Foo.default.svc.cluster.local", use_edns=0, payload=1232)
    forward = cluster_responder().handle_datagram(query.to_wire(), CLIENT)
    assert isinstance(forward, ForwardedQuery)
    return query, forward


def test_the_target_of_an_alias_is_asked_upstream_and_joined() -> None:
    query, forward = forwarded()
    assert forward.query.lower_case_name == (b"www", b"example", b"com")
    upstream = dns.message.make_response(make_query("www.example.com", id=forward.query.id))
    upstream.answer = [
        dns.rrset.from_text("www.example.com.", 60, "IN", "CNAME", "edge.example.net."),
        dns.rrset.from_text("edge.example.net.", 30, "IN", "A", "192.0.2.53", "192.0.2.54"),
    ]
    reply = read(forward.build_client_reply(upstream.to_wire()), query)
    assert sorted(records(reply)) == ["A 192.0.2.53", "A 192.0.2.54", "CNAME www.example.com."]
    assert [str(rrset.name) for rrset in reply.answer] == ["Foo.default.svc.cluster.local.", "www.example.com."]


def test_an_alias_whose_target_cannot_be_asked_is_a_failure() -> None:
    query, forward = forwarded()
    assert rcode(read(forward.build_client_reply(build_servfail(forward.query)), query)) == "SERVFAIL"
