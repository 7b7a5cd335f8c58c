"""On Kubernetes, a server sees its client's IP although kube-proxy masquerades every connection to a service.

h1: client, near       h2: far
"""

from contextlib import ExitStack
from functools import partial

import pytest

from tests.lab.world import LAB, TRUSTED, world
from tests.scripts import read_script
from weave.lab.probes import run_in_background

pytestmark = LAB
SERVER = read_script("tcp/client_address_server")
READ = read_script("tcp/read_once")
HOSTS = {"client": "h1", "near": "h1", "far": "h2"}
CLUSTER_IPS = {"client": "10.96.0.1", "near": "10.96.0.2", "far": "10.96.0.3"}


@pytest.mark.parametrize("options", [(), ("--no-masq-local",)], ids=["NO_MASQ_LOCAL=0", "NO_MASQ_LOCAL=1"])
def test_only_a_connection_to_the_client_itself_is_masqueraded(options: tuple[str, ...]) -> None:
    with world("podsource", 2, (*TRUSTED, "--expect-agent", *options)) as net, ExitStack() as servers:
        bridge_ip = net.weave("h1", "expose").split()[0].partition("/")[0]
        net.inside("h1", "sysctl", "-qw", "net.bridge.bridge-nf-call-iptables=1")
        nat = partial(net.inside, "h1", "iptables", "-t", "nat", "-A")
        nat("POSTROUTING", "-m", "conntrack", "--ctstate", "DNAT", "-j", "MASQUERADE")
        pod_ips = {name: net.container(host, name) for name, host in HOSTS.items()}
        for name, pod_ip in pod_ips.items():
            nat("PREROUTING", "-d", CLUSTER_IPS[name], "-j", "DNAT", "--to-destination", pod_ip)
            server = servers.enter_context(run_in_background(net.lab, name, "python3", "-ISuc", SERVER))
            assert server.stdout is not None
            assert server.stdout.readline() == "up\n"
        net.inside("client", "ip", "route", "replace", "default", "via", bridge_ip)

        def sources() -> dict[str, str]:
            return {name: net.python("client", READ, ip, "7000").strip() for name, ip in CLUSTER_IPS.items()}

        expected = {"client": bridge_ip, "near": pod_ips["client"], "far": pod_ips["client"]}
        net.until(sources, lambda seen: seen == expected, "a server sees the wrong source")
        net.lab.kill("h1")
        net.lab.start("h1")
        assert sources() == expected
