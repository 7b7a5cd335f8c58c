"""The last scenario of a cluster: weave is removed by its own manifest."""

from tests.kubernetes import cluster_dns
from tests.kubernetes.cluster import Cluster
from tests.kubernetes.flavour import PLAIN, Flavour, flavoured
from tests.testbed.kubernetes.bare_cluster import wait_for
from weave.kube.names.cleanup import NAME

pytestmark = flavoured(PLAIN)
GONE_S = 60.0


def test_the_manifest_also_removes_the_weave_stanza_from_coredns(cluster: Cluster, flavour: Flavour) -> None:
    """It deletes the service account first, and only then do the agents end."""
    cluster_dns.configure(cluster)
    wait_for(lambda: left(cluster), lambda names: NAME in names, "the agents create no account for this", GONE_S)
    cluster.kubectl("delete", "-f", "-", "--wait", stdin=flavour.manifest())
    wait_for(
        lambda: cluster_dns.corefile(cluster),
        lambda text: text == cluster_dns.COREFILE,
        "our lines are still in the configuration of CoreDNS",
        GONE_S,
    )
    wait_for(lambda: left(cluster), lambda names: not names, "the account for this is left", GONE_S)


def left(cluster: Cluster) -> list[str]:
    """Return the names of our accounts and their rights."""
    return [
        item["metadata"]["name"]
        for item in cluster.objects("serviceaccounts,roles,rolebindings", "-n", "kube-system", "-l", "name=weave-net")
    ]
