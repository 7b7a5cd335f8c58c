"""Deploy the chart that deploy/image.sh wrote, and keep traffic flowing in the meantime."""

import json
import subprocess
import sys
from collections.abc import Iterator, Mapping, Sequence
from contextlib import ExitStack, contextmanager
from pathlib import Path

from tests.kubernetes.cluster import Cluster
from tests.kubernetes.conftest import ready
from tests.kubernetes.flavour import kernel_link_options
from tests.kubernetes.helm_client import RELEASE, helm
from tests.kubernetes.test_load_balancers import MACHINE
from tests.kubernetes.test_network import netns_of
from tests.kubernetes.workload import HTTP, Workload
from tests.programs import PROJECT

BUILT = PROJECT / "dist" / "deploy"
"""The manifests and the chart with the image tag of the last build."""
CHART = str(BUILT / "helm" / "weave")
ADOPT = ("--take-ownership", "--force-replace", "--server-side=false")
MINIMAL: Mapping[str, object] = {"dns": {"stubZone": False}}
"""All optional features are off."""
CALLER = (sys.executable, "-I", str(Path(__file__).with_name("caller.py")))


def apply_chart(
    cluster: Cluster, command: str, values: Mapping[str, object], *options: str, chart: str = CHART
) -> None:
    """Run `helm install` or `helm upgrade`, with links that outlast a router's restart."""
    links = {} if "encryption" in values else kernel_link_options()
    settings = [f"--set=options.{name}={value}" for name, value in links.items()]
    helm(cluster, command, RELEASE, chart, *settings, *options, values=values)


def deploy(cluster: Cluster, command: str, values: Mapping[str, object], *options: str) -> None:
    """Apply the chart, and wait for the rollout."""
    apply_chart(cluster, command, values, *options)
    ready(cluster)


@contextmanager
def lossless_traffic(workload: Workload, external: Sequence[str] = ()) -> Iterator[None]:
    """Assert that no request fails during the block: between pods, from a pod to a ClusterIP, and to `external` IPs."""
    cluster, nodes = workload.cluster, workload.cluster.nodes
    in_pod = {
        node: [*cluster.enter_node(node), "ip", "netns", "exec", netns_of(cluster, node, address)]
        for node, address in workload.addresses.items()
    }
    callers = {
        f"{workload.addresses[destination]}:{HTTP}": in_pod[source]
        for source, destination in zip(nodes, (*nodes[1:], nodes[0]), strict=True)
    }
    callers[f"{cluster.objects('service', 'web')[0]['spec']['clusterIP']}:80"] = in_pod[nodes[0]]
    callers |= {f"{address}:80": ["ip", "netns", "exec", MACHINE] for address in external}
    with ExitStack() as stack:
        processes = {
            server: stack.enter_context(
                subprocess.Popen(
                    [*prefix, *CALLER, server],
                    env=cluster.environment,
                    stdin=subprocess.PIPE,
                    stdout=subprocess.PIPE,
                    text=True,
                )
            )
            for server, prefix in callers.items()
        }
        for process in processes.values():
            assert process.stdout is not None
            assert process.stdout.readline() == "started\n"
        yield
        results = {server: json.loads(process.communicate(timeout=30)[0]) for server, process in processes.items()}
    print(*(f"{server}: {result}" for server, result in results.items()), sep="\n")
    assert [(server, error) for server, result in results.items() for error in result["errors"]] == []
