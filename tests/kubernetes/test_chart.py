"""The chart without a password, and with both IP families."""

from tests.kubernetes.test_network import RETURN_S, status
from tests.kubernetes.workload import HTTP, Workload
from tests.testbed.kubernetes.bare_cluster import wait_for


def test_pods_reach_each_other_over_ipv6_on_encrypted_links(workload: Workload) -> None:
    cluster = workload.cluster
    pods = workload.ready_pods("app=web", len(cluster.nodes))
    urls = {pod["spec"]["nodeName"]: f"[{pod['status']['podIPs'][1]['ip']}]:{HTTP}/hostname" for pod in pods}
    wait_for(
        lambda: [(client, server) for client, server in workload.pairs() if not workload.reaches(client, urls[server])],
        lambda unreachable: not unreachable,
        "some pods cannot reach each other over IPv6",
        RETURN_S,
    )
    wait_for(
        lambda: [row for row in status(cluster, "n1")["Router"]["Connections"] if row["State"] == "established"],
        lambda rows: rows and all(row["Attrs"].get("encrypted") for row in rows),
        "not all links are encrypted",
        RETURN_S,
    )
