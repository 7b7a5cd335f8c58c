"""A node is deleted, and a cluster leaves and is revoked. These scenarios do not restore the clusters."""

import base64
import json
from dataclasses import replace

import pytest

from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import JOINED, flavoured
from tests.kubernetes.helm import deploy
from tests.kubernetes.joined.sites import CONVERGE_S, JOINED_SECRET, NAMESPACE, PASSWORD, RELAY, Pod, Site, Sites
from tests.kubernetes.joined.test_2_outages import assert_served_by
from tests.kubernetes.workload import HTTP
from tests.testbed.kubernetes.bare_cluster import KubernetesError, wait_for

pytestmark = [*flavoured(JOINED), pytest.mark.ends_broken("a node is deleted, and a cluster is revoked")]
POD_GC_S = 300.0
"""The deadline for the pods of a deleted node. Kubernetes removes them 60 s after kube-controller-manager has seen the
deletion. After the earlier outages of the API server, its informers back off for up to two minutes."""


def owners(site: Site) -> set[str]:
    """Return the peers that own a part of the cluster's pod range."""
    return {row["Peer"] for row in site.report()["IPAM"]["Entries"]}


def members(site: Site) -> set[str]:
    """Return the peers in the cluster record."""
    record = json.loads(site.cluster.objects("configmap", "weave-net", "-n", "kube-system")[0]["data"]["cluster"])
    return {*record["members"], *record["leaving"]}


def lookup(site: Site, name: str) -> str:
    """Return the addresses of a name in weave DNS; empty if the name is unknown."""
    try:
        return site.weave("dns-lookup", name)
    except KubernetesError as exc:
        if "no address is known" not in str(exc):
            raise
        return ""


def traces(site: Site, pod: Pod, other: Site, remote: Pod) -> list[str]:
    """Return the routes, names and endpoints of the other cluster that a pod and its node have."""
    cluster = site.cluster
    outputs = {
        "route in the pod": (other.range, pod.run("ip", "route")),
        "route on the node": (other.range, cluster.on(pod.node, "ip", "route")),
        "name": (remote.address, lookup(site, f"{remote.name}.{NAMESPACE}.{other.name}")),
        "neighbour entry": (
            remote.address,
            cluster.on(pod.node, "ip", "neighbour", "show", "dev", "weave", "nud", "permanent", "nud", "noarp"),
        ),
        "backends": (other.name, site.weave("cluster", "services").replace(",", " ")),
        "ServiceImport": (
            other.name,
            cluster.kubectl(
                "-n", NAMESPACE, "get", "serviceimports", "-o", "jsonpath={.items[*].status.clusters[*].cluster}"
            ),
        ),
    }
    return [kind for kind, (word, output) in outputs.items() if word in output.split()]


def test_07_each_cluster_reclaims_only_its_own_deleted_nodes(joined: Sites) -> None:
    """For `west`, the node of `east` is unreachable and has no Node object, like the deleted node."""
    west, east = joined.both
    survivor, dead, remote = (
        site.report(node)["Router"]["Name"] for site, node in ((west, "n1"), (west, "n2"), (east, "n1"))
    )
    client, [server] = west.pods()[0], east.pods()
    assert owners(west) == members(west) == {survivor, dead}
    with joined.cut_off(east):
        west.cluster.kill("n2")
        west.cluster.kubectl("delete", "node", "n2")
        west.cluster.config = replace(west.cluster.config, nodes=("n1",))
        wait_for(lambda: owners(west) | members(west), {survivor}.__eq__, "west does not reclaim n2", CONVERGE_S)
    wait_for(lambda: client.fetch(f"{server.address}:{HTTP}/hostname"), all, "east is not reached again", CONVERGE_S)
    assert (owners(west), owners(east), members(east)) == ({survivor}, {remote}, {remote})
    wait_for(
        lambda: west.cluster.kubectl("get", "pods", "--all-namespaces", "--field-selector=spec.nodeName=n2", "-oname"),
        lambda pods: not pods,
        "Kubernetes does not remove the pods of n2",
        POD_GC_S,
    )


def test_08_leaving_removes_routes_names_and_endpoints(joined: Sites) -> None:
    west, east = joined.both
    joined.export_web()
    before = {site.name: site.pods() for site in joined.both}
    views = [(site, before[site.name][0], other, before[other.name][0]) for site, other in ((west, east), (east, west))]
    for view in views:
        wait_for(lambda view=view: traces(*view), lambda found: len(found) == 6, "a cluster lacks state", CONVERGE_S)
    west.run_documented("weave cluster leave")
    for site, pod, other, remote in views:
        wait_for(
            lambda view=(site, pod, other, remote): traces(*view),
            lambda found: not found,
            f"{site.name} keeps state of {other.name}",
            CONVERGE_S,
        )
        assert pod.fetch(f"{remote.address}:{HTTP}/hostname") == [""]
        assert_served_by(pod, before[site.name])
    deploy(west.cluster, "upgrade", west.values(JOINED_SECRET, is_joined=False))
    name = west.cluster.inside(
        "ds/weave-net", "sh", "-c", 'echo "$CLUSTER_NAME"', container="weave", namespace="kube-system"
    )
    assert not name.strip(), "the kubelet started the router with the previous ConfigMap"
    assert not west.report().get("Clusters")
    assert west.pods() == before["west"]


def test_09_a_revocation_survives_a_restart_and_the_secret_gets_the_new_password(joined: Sites) -> None:
    east = joined.east

    def restart() -> str:
        east.cluster.kubectl("-n", "kube-system", "rollout", "restart", "daemonset/weave-net")
        ready(east.cluster)
        wait_for(
            lambda: {row["Name"]: row["State"] for row in east.report()["Clusters"]},
            lambda states: (states["hub"], states["west"]) == ("connected", "left"),
            "east does not reconnect to the relay",
            CONVERGE_S,
        )
        return east.weave("password").strip()

    joined.internet.weave(RELAY, "revoke", "--cluster=west", "--yes")
    password = joined.internet.weave(RELAY, "password").strip()
    assert restart() == password != PASSWORD == joined.west.weave("password").strip()
    east.run_documented("--patch-file")
    [secret] = east.cluster.objects("secret", JOINED_SECRET, "-n", "kube-system")
    assert secret["data"] == {"password": base64.b64encode(password.encode()).decode()}
    assert restart() == password
