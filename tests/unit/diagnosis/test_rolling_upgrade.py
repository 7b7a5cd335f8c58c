"""Routers of 4.0.0 name hosts only by nickname, and ignore the keys that were added since."""

from dataclasses import replace

from tests.unit.diagnosis.hosts import HOST1, HOST2, RECEIVER
from weave.api.diagnosis.findings import Host, Scope, Subject
from weave.api.diagnosis.subjects import subject_of
from weave.diagnosis.ingress.messages import decode_ingress_probes, encode_ingress_probes
from weave.diagnosis.observations import ConnectionObservations
from weave.diagnosis.recording import parse_observations
from weave.diagnosis.trace.messages import decode_findings, encode_findings
from weave.model.addresses import ip_address

# The encoders of 4.0.0 have written these responses of h2. Only the messages are shortened.
LINK_DOWN = {"g": [["broken", "link", "no data path", "", "", "", "h1"]], "k": ["link-down"], "u": [[]], "c": []}
APPLICATION_ERROR = {
    "g": [["broken", "sites", "the status 500", "read the log of that container", "", "", ""]],
    "k": ["site-application-error"],
    "u": [[]],
    "c": [[0, "c1", "web"]],
    "cw": ["shop/web"],
}
VISITS = {"r": [["a.test", "e/t", "", False, "h1", APPLICATION_ERROR], ["b.test", "e/t", "", False, "", None]]}


def test_the_findings_of_4_0_0_get_their_subjects() -> None:
    [link] = decode_findings(LINK_DOWN, HOST2, RECEIVER)
    failed, served = decode_ingress_probes(VISITS, HOST2, RECEIVER)
    assert subject_of(link) == Subject(Scope.LINK, HOST1.peer, HOST2.peer)
    assert subject_of(failed.fault) == Subject.of_workload(HOST1.peer, "shop/web")
    assert (served.is_served, served.answering_backends) == (True, ())


def test_findings_keep_the_keys_of_4_0_0() -> None:
    [link] = decode_findings(LINK_DOWN, HOST2, RECEIVER)
    sent = replace(link, sites=frozenset({"a.test"}))
    body = encode_findings([sent])
    assert body == {**LINK_DOWN, "cp": [HOST1.peer], "cs": [["a.test"]]}
    assert decode_findings(body, HOST2, RECEIVER) == [sent]


def test_visits_keep_the_keys_of_4_0_0() -> None:
    failed, served = decode_ingress_probes(VISITS, HOST2, RECEIVER)
    backend = ip_address("10.32.0.9")
    sent = [failed, replace(served, answering_backends=((backend, 80),))]
    body = encode_ingress_probes(sent)
    assert body == {**VISITS, "b": [[], [[backend.packed, 80]]], "h": [HOST1.peer, ""]}
    assert decode_ingress_probes(body, HOST2, RECEIVER) == sent


def test_the_peer_name_decides_if_the_sender_has_another_unique_nickname() -> None:
    [link] = decode_findings(LINK_DOWN, HOST2, RECEIVER)
    failed, _ = decode_ingress_probes(VISITS, HOST2, RECEIVER)
    twin = Host(HOST1.peer, "h2")
    [link] = decode_findings(encode_findings([replace(link, other_host=twin)]), HOST2, RECEIVER)
    visits = encode_ingress_probes([replace(failed, fault=replace(failed.fault, host=twin))])
    [failed] = decode_ingress_probes(visits, HOST2, RECEIVER)
    assert [(host.peer, host.nickname) for host in (link.other_host, failed.fault.host)] == [(HOST1.peer, "h1")] * 2


def test_the_cli_identifies_the_hosts_in_the_observations_of_a_4_0_0_router() -> None:
    recording = {"connection": {"source": "c1", "destination": "c2", "host": "h2"}}
    assert parse_observations(recording, [HOST2]) == ConnectionObservations("c1", "c2", HOST2)
