"""A policy and a service work between two hosts. `make test-kernels` runs this test on the kernels that users have.

h1: client, other          h2: web, policy controller
"""

import socket
from contextlib import ExitStack
from functools import partial
from itertools import product
from pathlib import Path

from tests.lab.cached_flows import Sockets
from tests.lab.policy import Controllers, from_app, policy
from tests.lab.world import LAB, world

pytestmark = LAB
HOSTS = {"client": "h1", "other": "h1", "web": "h2"}
CONNECT_TIMEOUT_S = 5


def test_a_policy_admits_only_its_client_to_a_service(tmp_path: Path) -> None:
    def can_connect(name: str, vip: str) -> bool:
        client = sockets.open((HOSTS[name], name), socket.AF_INET, socket.SOCK_STREAM)
        client.settimeout(CONNECT_TIMEOUT_S)
        return client.connect_ex((vip, 80)) == 0

    with world("kernel", 2) as net, ExitStack() as stack:
        sockets, controllers = Sockets(net, stack), Controllers(net, tmp_path)
        stack.callback(controllers.stop)
        for name, host in HOSTS.items():
            net.container(host, name, "--label", f"app={name}")
        server = sockets.open(("h2", "web"), socket.AF_INET, socket.SOCK_STREAM)
        server.bind(("", 80))
        server.listen(socket.SOMAXCONN)
        service_ip = net.weave("h1", "service", "add", "shop", "80", "--of", "label:app=web").split()[0]
        sticky_ip = net.weave("h1", "service", "add", "cart", "80", "--of", "label:app=web", "--sticky").split()[0]
        for name, vip in product(("client", "other"), (service_ip, sticky_ip)):
            net.until(partial(can_connect, name, vip), bool, f"{name} does not reach {vip}")
        controllers.start("h2")
        controllers.set(policy("web", "web", ingress=[from_app("client")]))
        net.until(partial(can_connect, "client", service_ip), bool, "the policy denies the client")
        assert not can_connect("other", service_ip)
        assert can_connect("client", service_ip)
