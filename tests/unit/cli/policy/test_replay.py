"""`weave policy try` and `suggest`: arguments and output."""

import json
from collections.abc import Sequence
from pathlib import Path

import pytest

from tests.unit.api.fake import SERVICE, FakeControl, FakeFlows
from tests.unit.api.harness import router_in_thread
from tests.unit.cli.conftest import SHUT, Run, json_keys
from tests.unit.npc.flows import end, flow
from weave.api.monitoring.flows import FlowQuery, FlowsReport, add_dns_names
from weave.api.report import EndpointReport

WORLD = """
{apiVersion: v1, kind: Pod, metadata: {name: c2, namespace: shop, labels: {app: c2}}, status: {podIP: 10.40.0.1}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db, namespace: shop, labels: {app: db}}, status: {podIP: 10.32.0.9}}
"""


def test_a_policy_that_cuts_ends_with_1_and_names_who_is_cut(
    router: FakeControl, run: Run, directory: Path, tmp_path: Path
) -> None:
    change = tmp_path / "shut.yaml"
    change.write_text(SHUT)
    done = run("policy", "try", str(change), "--policy-dir", str(directory))
    assert done.exit_code == 1
    assert "c2    shop/db  tcp/5432         1204  2 s   shop/shut (ingress)" in done.stdout
    assert "! h3: is not reachable" in done.stderr
    assert "weave: the change would deny 1 of 1 recorded flows" in done.stderr
    printed = run("policy", "try", str(change), "--policy-dir", str(directory), "-o", "json").stdout
    assert all(key == key.lower() and key.isidentifier() for key in json_keys(printed))
    [cut] = json.loads(printed)["cuts"]
    assert (cut["from"], cut["to"], cut["connections"], cut["policies"]) == ("c2", "shop/db", 1204, ["shop/shut"])


def test_the_removal_of_a_policy_can_be_tried(router: FakeControl, run: Run, directory: Path) -> None:
    (directory / "shut.yaml").write_text(SHUT)
    done = run("policy", "try", "--remove", "shop/shut", "--policy-dir", str(directory))
    assert (done.exit_code, "The change would deny none" in done.stdout) == (0, True)
    assert "198.51.100.7" in done.stdout.partition("would allow")[2]


def test_try_without_arguments_is_a_usage_error(run: Run, directory: Path) -> None:
    assert run("policy", "try", "--policy-dir", str(directory)).exit_code == 2


def test_unresolved_domain_names_produce_a_warning(
    router: FakeControl, run: Run, directory: Path, tmp_path: Path
) -> None:
    change = tmp_path / "domain.yaml"
    change.write_text("""
apiVersion: policy.networking.k8s.io/v1alpha2
kind: ClusterNetworkPolicy
metadata: {name: api}
spec:
  tier: Admin
  priority: 1
  subject: {namespaces: {}}
  egress: [{action: Accept, to: [{domainNames: [api.example.org]}]}]
""")
    assert (
        "! the addresses of api.example.org are unknown"
        in run("policy", "try", str(change), "--policy-dir", str(directory)).stderr
    )


def test_a_suggested_policy_cuts_nothing(router: FakeControl, run: Run, directory: Path, tmp_path: Path) -> None:
    change = tmp_path / "seen.yaml"
    for words in ((), ("--for", "shop/db"), ("--for", "app=c2", "-n", "shop"), ("-o", "json")):
        done = run("policy", "suggest", *words, "--policy-dir", str(directory))
        assert (done.exit_code, "! h3: is not reachable" in done.stderr) == (0, True)
        change.write_text(done.stdout)
        tried = run("policy", "try", str(change), "--policy-dir", str(directory))
        assert (tried.exit_code, "would deny none of the 1 recorded" in tried.stdout) == (0, True)


def test_a_denied_client_is_allowed_on_request(router: FakeControl, run: Run, directory: Path) -> None:
    words = "policy", "suggest", "--for", "10.32.0.9", "--policy-dir", str(directory)
    assert "198.51.100.7" not in run(*words).stdout
    assert "198.51.100.7/32" in run(*words, "--allow", "198.51.100.7").stdout
    assert "app: c2" not in run(*words, "--allow", "198.51.100.7", "--deny", "10.40.0.1").stdout


@pytest.mark.parametrize("subject", [(), ("--for", "shop/db"), ("--for", "10.32.0.9")])
def test_a_server_whose_only_client_is_denied_gets_a_policy(
    router: FakeControl, run: Run, directory: Path, tmp_path: Path, subject: tuple[str, ...]
) -> None:
    done = run("policy", "suggest", *subject, "--deny", "10.40.0.1", "--policy-dir", str(directory))
    assert "name: db-seen" in done.stdout
    change = tmp_path / "seen.yaml"
    change.write_text(done.stdout)
    assert "1 of 1 recorded" in run("policy", "try", str(change), "--policy-dir", str(directory)).stderr


def test_a_service_is_expanded_to_its_backends(router: FakeControl, run: Run, directory: Path) -> None:
    router.services.made["front"] = {**SERVICE, "Backends": [{**SERVICE["Backends"][0], "Address": "10.32.0.9"}]}
    words = "policy", "suggest", "--policy-dir", str(directory)
    assert "198.51.100.7/32" in run(*words, "--allow", "front").stdout
    assert "# to " in run(*words).stdout
    denied = run(*words, "--deny", "front")
    assert (denied.exit_code, "# to " in denied.stdout, "# from " in denied.stdout) == (0, False, False)
    router.services.made["front"] = {**SERVICE, "Of": "label:app=db"}
    assert run(*words, "-n", "shop", "--for", "front").stdout == run(*words, "-n", "shop", "--for", "app=db").stdout


def test_without_connections_nothing_is_suggested(router: FakeControl, run: Run, directory: Path) -> None:
    done = run("policy", "suggest", "--for", "shop/other", "--since", "5m", "--policy-dir", str(directory))
    assert done.exit_code == 1
    assert "no connections of shop/other were recorded in the last 5m" in done.stderr


class ManyFlows(FakeFlows):
    """More than fit into a response."""

    async def report(self, query: FlowQuery) -> FlowsReport:
        found = [flow for flow in MANY if query.matches(flow)]
        return {"Flows": found[:50], "Missing": {}, "Requests": [], "LeftOut": max(0, len(found) - 50)}


class Busy(FakeControl):
    """A host with many containers on its network."""

    async def endpoints(self, after: int | None) -> tuple[int, Sequence[EndpointReport]]:
        row = self.the_report["Endpoints"][0]
        return 1, [
            {**row, "MAC": address, "Addresses": [f"{address}/128" if ":" in address else f"{address}/12"]}
            for address in CLIENTS
        ]


CLIENTS = [
    *(f"10.40.{number % 7}.{number}" for number in range(200)),
    *(f"fd00:77::{number:x}" for number in range(1, 200)),
]
MANY = [flow(end(address), end("10.32.0.9", "shop/db", "c0ffee", "h1")) for address in CLIENTS]


@pytest.mark.slow
def test_flows_beyond_the_first_response_are_evaluated(socket_path: Path, run: Run, directory: Path) -> None:
    with router_in_thread(socket_path, Busy(flows=ManyFlows())):
        done = run("policy", "try", "--remove", "shop/shut", "--policy-dir", str(directory), "--json")
        assert "there is no policy shop/shut" in done.stderr
        (directory / "shut.yaml").write_text(SHUT)
        done = run("policy", "try", "--remove", "shop/shut", "--policy-dir", str(directory), "--json")
    assert (json.loads(done.stdout)["judged"], done.stderr) == (len(CLIENTS), "")


@pytest.mark.parametrize("subject", [("--for", "c2"), ("--for", "10.40.0.1"), ("--for", "app=c2", "-n", "shop"), ()])
def test_labels_are_suggested(router: FakeControl, run: Run, directory: Path, subject: tuple[str, ...]) -> None:
    done = run("policy", "suggest", "--labels", *subject, "--policy-dir", str(directory))
    assert (done.exit_code, "! h3: is not reachable" in done.stderr) == (0, True)
    assert done.stdout.startswith("# c2, watched for an unknown time\n")
    assert done.stdout.endswith('weave.egress: "10.32.0.9:5432"\n')


def test_a_workload_without_connections_gets_no_label(router: FakeControl, run: Run, directory: Path) -> None:
    done = run("policy", "suggest", "--labels", "--for", "photos/wbe", "--policy-dir", str(directory))
    assert (done.exit_code, done.stdout, "no connections of photos/wbe" in done.stderr) == (1, "", True)


def test_a_label_that_is_too_long_fails_only_its_workload(
    router: FakeControl, run: Run, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    scanner, web = end("10.40.0.7", "scanner", "id1"), end("10.40.0.8", "web", "id2")
    flows = [flow(scanner, end(f"192.168.1.{number}")) for number in range(100)]
    monkeypatch.setattr("tests.unit.api.fake.FLOWS", [*flows, add_dns_names(flow(web, end("11.0.0.1")), ["a.example"])])
    done = run("policy", "suggest", "--labels", "--json", "--policy-dir", str(directory))
    assert [row["labels"] for row in json.loads(done.stdout)] == [{}, {"weave.egress": "a.example:80"}]
    assert (done.exit_code, "of scanner do not fit" in done.stderr) == (1, True)


@pytest.mark.parametrize(
    ("host", "marks", "reason"), [("h1", {"Incomplete": True}, "more flows than"), ("h3", {}, "h3 is not reachable")]
)
def test_an_incomplete_history_gives_no_label(
    router: FakeControl,
    run: Run,
    directory: Path,
    monkeypatch: pytest.MonkeyPatch,
    host: str,
    marks: dict[str, bool],
    reason: str,
) -> None:
    torrent, web = end("10.40.0.7", "torrent", "id1", host), end("10.40.0.8", "web", "id2", "h1")
    flows = [{**flow(torrent, end("11.0.0.2")), **marks}, flow(web, end("11.0.0.1"))]
    monkeypatch.setattr("tests.unit.api.fake.FLOWS", flows)
    words = "policy", "suggest", "--labels", "--json", "--policy-dir", str(directory)
    done = run(*words)
    assert [row["workload"] for row in json.loads(done.stdout)] == ["web"]
    assert (done.exit_code, "no label for torrent" in done.stderr, reason in done.stderr) == (1, True, True)
    assert run(*words, "--for", "web").exit_code == 0


def test_a_probe_is_never_allowed(
    router: FakeControl, run: Run, directory: Path, monkeypatch: pytest.MonkeyPatch
) -> None:
    client, db = end("198.51.100.7"), end("10.32.0.9", "shop/db", "c0ffee", "h1")
    flows = [flow(client, db, 5432, verdict="denied"), {**flow(client, db, 9187, verdict="denied"), "Probe": True}]
    monkeypatch.setattr("tests.unit.api.fake.FLOWS", flows)
    suggestion = run("policy", "suggest", "--allow", "198.51.100.7", "--policy-dir", str(directory)).stdout
    assert ("5432" in suggestion, "9187" in suggestion) == (True, False)
