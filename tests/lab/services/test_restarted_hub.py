"""Two sites meet only at the hub h1, as behind NAT. The hub publishes a port, whose backend is on h3."""

import sys
import time

from tests.lab.world import LAB, world
from weave.controllers.synced import CATCH_UP_S
from weave.lab import probes
from weave.lab.names import underlay_address

pytestmark = LAB
HUB_IP = str(underlay_address(1))
SERVE = "import socket; server = socket.create_server(('', 80))\nwhile True: server.accept()[0].close()"
CONNECT = "import socket, sys; socket.create_connection((sys.argv[1], 80), timeout=2).close(); print('connected')"


def test_a_restarted_hub_keeps_the_backends_of_a_site_that_reconnects_late() -> None:
    with world("hub", 3) as net:
        net.container("h3", "web")
        net.lab.cut("h2", "h3")
        with probes.run_in_background(net.lab, "web", sys.executable, "-c", SERVE):
            net.weave("h1", "service", "add", "shop", "80", "--of", "web", "--publish", "h1")
            net.until(lambda: net.lab.execute("h2", sys.executable, "-c", CONNECT, HUB_IP).stdout, bool, "no backend")
            net.wait("h2", lambda report: "h3" not in probes.connected_peers(report), "is still connected to h3")
            with net.suspended("h3"):
                net.lab.kill("h1")
                net.lab.start("h1")
                net.connected("h1", "h2")
                time.sleep(3 * CATCH_UP_S)
                assert "connected" in net.python("h2", CONNECT, HUB_IP)
