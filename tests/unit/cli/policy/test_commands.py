"""`weave policy`: arguments and output, with policies from a directory and from a running controller."""

import json
from dataclasses import replace
from ipaddress import ip_address
from pathlib import Path

import click
import pytest
from click.testing import CliRunner

from tests.unit.api.fake import SERVICE
from tests.unit.cli.conftest import SHUT
from tests.unit.cli.controller import PODS, controller, npc_state
from tests.unit.diagnosis.trace_inputs import joined
from tests.unit.npc.explain.explained_policies import B
from tests.unit.npc.random_clusters import WEST
from weave.api.control import SecondaryInterfaceAttachment
from weave.api.errors import NotFound
from weave.cli.app import weave
from weave.cli.policy.commands import _resolve_connection_arguments
from weave.cli.policy.manifests import load_snapshot_from_files
from weave.errors import LocalError
from weave.npc.explain.connection import connection_verdict_text
from weave.npc.policy.evaluation.matching import PolicyIndex
from weave.npc.policy.model import NamespacedName, RemoteClusterEndpoint

WORLD = """
{apiVersion: v1, kind: Namespace, metadata: {name: shop}}
---
{apiVersion: v1, kind: Pod, metadata: {name: web, namespace: shop, labels: {app: web}}, status: {podIP: 10.0.0.1}}
---
{apiVersion: v1, kind: Pod, metadata: {name: db, namespace: shop, labels: {app: db}}, status: {podIP: 10.0.0.2}}
"""


def run(*words: object, code: int = 0) -> str:
    result = CliRunner().invoke(weave, ["policy", *map(str, words)])
    assert result.exit_code == code, result.output
    return result.output


def test_trace(directory):
    assert "tcp/5432: allowed" in run("trace", "shop/web", "shop/db", "tcp/5432", "--policy-dir", directory)
    (directory / "shut.yaml").write_text(SHUT)
    assert "isolated by NetworkPolicy shop/shut" in run("trace", "shop/web", "shop/db", "--policy-dir", directory)
    assert not json.loads(run("trace", "shop/web", "shop/db", "--policy-dir", directory, "--json"))["allowed"]


def test_trace_exits_with_0_for_a_denied_connection(directory):
    (directory / "shut.yaml").write_text(SHUT)
    assert "tcp/80: denied" in run("trace", "shop/web", "shop/db", "--policy-dir", directory, code=0)


READ = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: read, namespace: shop}
spec: {endpointSelector: {}, ingress: [{toPorts: [{ports: [{port: "80"}], rules: {http: [{method: GET}]}}]}]}
"""


def test_trace_evaluates_an_http_request(directory):
    (directory / "read.yaml").write_text(READ)
    ends = ("trace", "shop/web", "shop/db")
    assert "tcp/80 GET /a: allowed" in run(*ends, "GET", "/a", "--policy-dir", directory)
    denied = run(*ends, "tcp/80", "POST", "/a", "--policy-dir", directory)
    assert "tcp/80 POST /a: denied" in denied
    assert "only these requests are allowed: GET" in denied
    assert "only GET any path" in run(*ends, "--policy-dir", directory)
    assert "METHOD and PATH" in run(*ends, "tcp/80", "GET", "--policy-dir", directory, code=2)


@pytest.mark.slow
def test_diff_compares_requests(directory, tmp_path):
    (directory / "read.yaml").write_text(READ)
    change = tmp_path / "read.yaml"
    change.write_text(READ.replace("GET", "PUT"))
    opened, closed = run("diff", change, "--policy-dir", directory).splitlines()[:2]
    assert (opened.split()[0], closed.split()[0]) == ("opens", "closes")
    assert opened.endswith("PUT any path")
    assert closed.endswith("GET any path")


def test_table(directory):
    (directory / "shut.yaml").write_text(SHUT)
    assert "nothing                  to shop/db" in run("table", "--policy-dir", directory)
    assert "-" in run("table", "tcp/80", "--policy-dir", directory)
    assert json.loads(run("table", "--policy-dir", directory, "-o", "json"))[0]["family"] == 4


def test_diff(directory, tmp_path):
    change = tmp_path / "shut.yaml"
    change.write_text(SHUT)
    assert "closes  shop/web → shop/db" in run("diff", change, "--policy-dir", directory)
    (directory / "shut.yaml").write_text(SHUT)
    assert run("diff", change, "--policy-dir", directory) == "nothing changes\n"
    change.write_text("")
    assert "opens   shop/web → shop/db" in run("diff", change, "--replace", "--policy-dir", directory)


def test_unsupported_fields_produce_a_warning(directory, tmp_path):
    change = tmp_path / "odd.yaml"
    change.write_text(SHUT.replace("ingress: []", "ingress: [{from: [{service: web}]}]"))
    assert "! shop/shut: spec.ingress[0].from[0]" in run("diff", change, "--policy-dir", directory)


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("{kind: NetworkPolicy", "bad.yaml: line 2"),
        ("kind: Pod", "apiVersion is missing"),
        ("{apiVersion: v1, kind: Pod, metadata: {name: 5}}", "metadata.name should be a string"),
    ],
)
def test_an_unreadable_file_is_a_one_line_error(directory, text, why):
    (directory / "bad.yaml").write_text(text)
    assert why in run("table", "--policy-dir", directory, code=1)


STATUS = {
    "ready": True,
    "trouble": "",
    "source": {"synced": True, "well": True, "state": "1 objects in 1 files of /p"},
    "router": {"socket": "/s", "trouble": ""},
    "reports": "",
    "pending": [],
    "problems": [],
    "times": {"compile_s": 0.00080271800, "enforce_s": 1.5},
}
BROKEN = {"synced": True, "well": False, "state": "bad.yaml: it is broken"}


def status(tmp_path: Path, **parts: object) -> str:
    with controller(tmp_path / "npc.sock", [{**STATUS, **parts}]):
        return run("--npc-socket", tmp_path / "npc.sock", "status")


def test_status_without_errors(tmp_path):
    assert (
        status(tmp_path, policies=1, pods=3, local_pods=2)
        == """\
Policy is enforced.
1 NetworkPolicy and 0 ClusterNetworkPolicies apply to 3 pods, 2 on this host.
Source of the policies: 1 objects in 1 files of /p.
The last change took 0.8 ms to compile and 1500.0 ms to load.
"""
    )


def test_status_shows_where_http_rules_apply(tmp_path):
    assert "HTTP rules filter the requests to 1 port of pods" in status(tmp_path, http={"servers": 1})


@pytest.mark.parametrize(
    ("parts", "trouble"),
    [
        ({"source": BROKEN}, "the policies cannot be read: bad.yaml: it is broken"),
        ({"router": {"socket": "/s", "trouble": "no router answers"}}, "no router answers"),
        ({"trouble": "nft failed", "source": BROKEN}, "nft failed.\nProblem: the policies cannot be read: bad.yaml"),
        (
            {"trouble": "policy is not known yet: bad.yaml: it is broken", "source": BROKEN},
            "policy is not known yet: bad",
        ),
    ],
)
def test_status_lists_every_error(tmp_path, parts, trouble):
    assert trouble in status(tmp_path, **parts)


@pytest.mark.parametrize(
    ("right", "wrong"),
    [
        ("kind: NetworkPolicy", "kind: Networkpolicy"),
        ("networking.k8s.io/v1", "networking.k8s.io/v2"),
        ("networking.k8s.io/v1", "extensions/v1beta1"),
        ("apiVersion: networking.k8s.io/v1", ""),
    ],
)
def test_diff_refuses_a_policy_that_is_mistyped(directory, tmp_path, right, wrong):
    change = tmp_path / "change.yaml"
    change.write_text(SHUT.replace(right, wrong))
    assert f"cannot read {change}: " in run("diff", change, "--policy-dir", directory, code=1)


@pytest.mark.parametrize("words", [["table"], ["trace", "a", "b"], ["diff", "new.yaml"], ["status"]])
def test_error_without_a_controller_suggests_alternatives(tmp_path, words):
    printed = run("--npc-socket", tmp_path / "none.sock", *words, code=1)
    has_option = "--policy-dir" in run(words[0], "--help")
    assert ("with --policy-dir" if has_option else "with --npc-socket") in printed
    assert ("--policy-dir" in printed) == has_option


def test_running_controller_is_asked(tmp_path):
    answers = [npc_state(PODS), {"intact": True, "egress": {"here": True, "allowed": True}, "ingress": {"here": False}}]
    with controller(tmp_path / "npc.sock", answers) as asked:
        printed = run("--npc-socket", tmp_path / "npc.sock", "trace", "shop/web", "shop/db", "udp/53")
    assert asked == ["/policy/state", "/policy/kernel?src=10.32.0.9&dst=10.40.0.1&proto=UDP&port=53"]
    assert "udp/53: allowed" in printed
    assert "  egress: allowed\n  ingress: not enforced by this host" in printed


def test_policy_is_asked_about_a_container_of_a_service_and_its_port(tmp_path, router):
    router.services.made["front"] = {
        **SERVICE,
        "Backends": [{**SERVICE["Backends"][0], "Address": "10.32.0.9", "State": "down"}, *SERVICE["Backends"]],
    }
    answers = [npc_state(PODS), {"intact": True, "egress": {"here": False}}]
    for word, port in (("front", "tcp/80"), ("10.32.0.77", None)):
        with controller(tmp_path / "npc.sock", answers) as asked:
            printed = run("--npc-socket", tmp_path / "npc.sock", "trace", "shop/web", word, *filter(None, [port]))
        assert asked[1] == "/policy/kernel?src=10.32.0.9&dst=10.40.0.1&proto=TCP&port=8080"
        assert "shop/db" in printed
        (tmp_path / "npc.sock").unlink()
    with controller(tmp_path / "npc.sock", answers[:1]):
        printed = run("--npc-socket", tmp_path / "npc.sock", "trace", "shop/web", "front", "udp/80", code=1)
    assert "the service front has no port udp/80; it has 80:8080/tcp" in printed


def test_policy_output_omits_other_networks(tmp_path, router):
    router.secondary_interfaces.made = [
        SecondaryInterfaceAttachment("c1", "net1", "shop/cameras", "", ("192.0.2.5/24",), "shop/web")
    ]
    with controller(tmp_path / "npc.sock", [npc_state(PODS)]):
        printed = run("--npc-socket", tmp_path / "npc.sock", "trace", "shop/db", "192.0.2.5", code=1)
    assert "192.0.2.5 is the address of the secondary interface net1 of shop/web in the network shop/cameras" in printed


FROM_EAST = """
apiVersion: cilium.io/v2
kind: CiliumNetworkPolicy
metadata: {name: from-east}
spec:
  endpointSelector: {}
  ingress: [{fromEndpoints: [{matchLabels: {io.cilium.k8s.policy.cluster: east, app: web}}]}, {fromEntities: [world]}]
"""


def test_a_directory_without_pods_is_evaluated_with_the_routers_joined_clusters(tmp_path, router):
    router.local_cluster = lambda: {"name": "west", "ranges": ["10.32.0.0/12"], "network_ranges": ["10.32.0.0/11"]}
    router.joined_cluster_endpoints = lambda: [
        {"cluster": "east", "addresses": [address], "labels": {"app": app}, "host": False, "kubernetes_labels": {}}
        for address, app in (("10.48.0.1", "web"), ("10.48.0.2", "job"))
    ]
    (tmp_path / "policy.yaml").write_text(FROM_EAST)
    [local, *_] = [row["Addresses"][0].partition("/")[0] for row in router.the_report["Endpoints"]]
    for source, verdict in (("10.48.0.1", "allowed"), ("10.48.0.2", "denied")):
        output = run("trace", source, local, "--policy-dir", tmp_path)
        assert f"tcp/80: {verdict}" in output
        assert "covers only the local cluster" not in output


def test_a_directory_with_pods_warns_that_joined_clusters_are_ignored(directory):
    words = ("trace", "shop/web", "shop/db", "--policy-dir", directory)
    assert "covers only the local cluster" not in run(*words)
    (directory / "policy.yaml").write_text(FROM_EAST)
    assert "covers only the local cluster" in run(*words)


def test_trace_resolves_the_names_of_other_clusters_and_names_the_cluster_that_decides(tmp_path, router):
    async def refuse(*_):
        raise NotFound("cannot inspect the name")

    router.trace, router.the_report["Clusters"] = refuse, joined()["Clusters"]
    router.names.append(("web", "web.east.weave.local.", ip_address("10.48.0.1")))
    east = RemoteClusterEndpoint("east", (ip_address("10.48.0.1"),), {"app": "web"})
    (tmp_path / "policy.yaml").write_text(FROM_EAST)
    policies = PolicyIndex(
        replace(
            load_snapshot_from_files([tmp_path], "default"),
            pods={NamespacedName("default", "b"): B},
            cluster_identity=WEST,
            joined_cluster_endpoints=(east,),
        )
    )
    with click.Context(weave):
        [connection] = _resolve_connection_arguments(policies, "web.east", "b", None, "default", may_query_router=True)
    assert connection_verdict_text(policies, connection).startswith(
        "10.48.0.1 → default/b (10.0.0.2), tcp/80: allowed by this cluster\n\n"
        "egress of 10.48.0.1: decided by the cluster east\n"
    )
    with click.Context(weave), pytest.raises(LocalError, match="No reachable host of the cluster east has registered"):
        _resolve_connection_arguments(policies, "b", "job.east", None, "default", may_query_router=True)
