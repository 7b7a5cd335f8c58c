"""The judge links symptoms to their root causes, and reads its input back from a recording."""

import json
from dataclasses import replace

import pytest

from tests.unit.diagnosis.hosts import HOST1, HOST2, HOST3, RECEIVER, host_of
from tests.unit.diagnosis.lan_client import from_client
from tests.unit.diagnosis.message_rendering import english
from tests.unit.diagnosis.probed_paths import DENIAL, EXTERNAL, OPEN, SHUT, failed, path
from weave.api import codes
from weave.api.diagnosis.findings import Finding, FindingType, Host, Qualifier
from weave.api.diagnosis.severity import OK, default_severity, severity_of
from weave.api.diagnosis.virtual_servers import VirtualServer
from weave.diagnosis.judge.verdict import judge
from weave.diagnosis.observations import (
    AddressObservations,
    ConnectionObservations,
    NetworkObservations,
    NetworkUsage,
    Observations,
    ProbedPaths,
)
from weave.diagnosis.paths.address_check import find_cluster_ip
from weave.diagnosis.recording import observations_to_json, parse_observations
from weave.diagnosis.results import PathCheckResult
from weave.diagnosis.trace import messages
from weave.errors import LocalError
from weave.model.addresses import ip_address

PROBLEMS = [known for known in codes.finding_types_by_code().values() if default_severity(known.code) != OK]
NO_DNS = codes.DNS_SERVER_DOWN.finding(container="c1", name="c3", server="10.32.0.1", failure="timed out")
VPN_ROUTE = codes.CONTAINERS_MISROUTED.finding(HOST1, address="10.40.0.1", device="tun0", bridge="weave", rule="")
HOST_GONE = codes.TRACE_HOST_UNREACHABLE.finding(nickname="h2")
UNREACHABLE = [known.finding(HOST1, other_host=HOST2, peer="h2") for known in (codes.PEER_UNREACHABLE, codes.PEER_DOWN)]


def replayed(observations: Observations) -> list[tuple[str, str, str]]:
    recording = json.loads(json.dumps(observations_to_json(observations)))
    findings = judge(parse_observations(recording)).findings
    return [(finding.code, severity_of(finding), finding.explained_by) for finding in findings]


def connection(checked: PathCheckResult, *suspects: Finding) -> ConnectionObservations:
    return ConnectionObservations("c1", "c3", HOST1, ProbedPaths([checked]), suspects=suspects)


def test_the_order_of_the_qualifiers_does_not_matter() -> None:
    first, second = Qualifier.PROBES_PASSED, Qualifier.EXPLAINS_FAILURE
    assert severity_of(VPN_ROUTE.qualified(first).qualified(second)) == "broken"
    assert severity_of(VPN_ROUTE.qualified(second).qualified(first)) == "broken"


def test_a_setting_of_the_host_is_the_root_cause_of_a_failed_lookup() -> None:
    assert replayed(connection(path(OPEN, names=(NO_DNS,)), VPN_ROUTE)) == [
        ("containers-misrouted", "broken", ""),
        ("dns-server-down", "broken", "containers-misrouted"),
    ]


def test_a_suspect_that_explains_nothing_is_omitted() -> None:
    assert replayed(connection(path(OPEN), VPN_ROUTE)) == []
    elsewhere = replace(VPN_ROUTE, host=HOST2)
    assert replayed(connection(path(OPEN, names=(NO_DNS,)), elsewhere)) == [("dns-server-down", "broken", "")]


def test_a_host_that_may_be_off_is_the_only_root_cause() -> None:
    assert replayed(connection(path(SHUT, cause=HOST_GONE), *UNREACHABLE)) == [
        ("peer-down", "broken", ""),
        ("trace-host-unreachable", "broken", "peer-down"),
    ]


def test_a_host_that_is_off_does_not_explain_the_silence_of_another_host() -> None:
    elsewhere = codes.PEER_DOWN.finding(HOST1, other_host=HOST3, peer="h3")
    assert replayed(connection(path(SHUT, cause=HOST_GONE), elsewhere)) == [("trace-host-unreachable", "broken", "")]
    [(cause, _, _), _] = replayed(connection(path(SHUT, cause=HOST_GONE), codes.LAN_UNREACHABLE.finding(HOST1)))
    assert cause == "lan-unreachable"


@pytest.mark.parametrize(("host", "cause"), [("h1", "conntrack-full"), ("h2", "conntrack-full"), ("h3", "")])
def test_only_a_host_on_the_path_explains_lost_probes(host: str, cause: str) -> None:
    full = codes.CONNTRACK_FULL.finding(host_of(host), count=9, limit=9, raised_limit=18)
    lost = path(failed("tcp/5432", "probes-lost-on-host"))
    assert replayed(connection(lost, full))[-1] == ("probes-lost-on-host", "broken", cause)


def test_plain_check_names_the_policy_that_closes_an_external_ip() -> None:
    probed = AddressObservations("the external IP", [from_client(path(SHUT, cause=DENIAL))])
    [note] = judge(NetworkObservations([], [HOST1], addresses=[probed])).findings
    assert (note.code, severity_of(note), "default/db" in note.cause) == ("external-ip-denied", "note", True)


def test_a_suspect_does_not_break_a_path_that_works() -> None:
    assert {severity for _, severity, _ in replayed(connection(path(OPEN, cause=HOST_GONE), UNREACHABLE[0]))} == {
        "doubt"
    }


@pytest.mark.parametrize("is_from_lan", [True, False])
def test_an_external_ip_that_only_a_bridge_has_probed_is_not_tested(is_from_lan: bool) -> None:
    vip = replace(EXTERNAL, virtual_server=VirtualServer("shop", EXTERNAL.address, {("tcp", 5432): 80}))
    names = () if is_from_lan else (codes.LAN_NOT_TESTED.finding(address=vip.address, host="h1"),)
    probed = AddressObservations("the VIP", [path(OPEN, names=names, destination=vip)])
    usage = NetworkUsage(external_addresses=[str(vip.address)])
    expected = [] if is_from_lan else [("external-path-not-tested", "note", "")]
    assert replayed(NetworkObservations([], [HOST1], addresses=[probed], usage=usage)) == expected


def test_an_address_that_another_host_dnats_to_pods_is_a_service() -> None:
    pod = ip_address("10.40.0.1")
    [probes] = messages.decode_probe_results(messages.encode_probe_results([replace(SHUT, pod_targets=[(pod, 8080)])]))
    server = find_cluster_ip(path(probes, destination=EXTERNAL))
    assert server is not None
    assert (server.backends, server.target_port("tcp", 5432)) == ((pod,), 8080)
    assert find_cluster_ip(path(SHUT, destination=EXTERNAL)) is None


def test_the_qualifiers_of_a_finding_reach_the_host_that_judges() -> None:
    sent = VPN_ROUTE.qualified(Qualifier.EXPLAINS_FAILURE)
    [received] = messages.decode_findings(messages.encode_findings([sent]), HOST1, RECEIVER)
    assert (received.qualifiers, severity_of(received)) == (sent.qualifiers, "broken")


@pytest.mark.parametrize("known", PROBLEMS, ids=lambda known: known.code)
def test_each_code_is_replayed_with_the_severity_in_the_reference(known: FindingType) -> None:
    finding = Finding(known.code, known.category, *english(known, {}))
    observed = ConnectionObservations("c1", "c3", HOST1, findings=[finding])
    assert replayed(observed) == [(known.code, default_severity(known.code), "")]


def test_a_recording_may_have_unknown_keys() -> None:
    recording = {"network": {"findings": [], "checked_hosts": ["h1"], "added_later": 1}}
    assert parse_observations(recording) == NetworkObservations((), (Host.named("h1"),))


@pytest.mark.parametrize(
    "recording",
    [[], {}, {"other": {}}, {"network": {}}, {"network": {"findings": [7], "checked_hosts": []}}, {"network": []}],
)
def test_a_damaged_recording_is_refused(recording: object) -> None:
    with pytest.raises(LocalError, match="damaged"):
        parse_observations(recording)


@pytest.mark.parametrize("code", [codes.POLICY_DENIES.code, codes.QDISC.code, "of-a-newer-router"])
@pytest.mark.parametrize("state", ["broken", "doubt"])
def test_a_finding_of_another_version_keeps_its_severity(code: str, state: str) -> None:
    body = {"g": [[state, "policy", "a cause", "", "", "", ""]], "k": [code], "u": [[]], "c": []}
    [(_, severity, _)] = replayed(
        ConnectionObservations("c1", "c3", HOST1, findings=messages.decode_findings(body, HOST2, RECEIVER))
    )
    assert severity == state
