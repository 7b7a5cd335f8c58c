"""Plain VXLAN with a host that has two addresses on the LAN."""

import pytest

from tests.lab.world import LAB, names_of, world

pytestmark = LAB
SECONDARY_IP = "198.51.100.101"
ONLY_TO_SECONDARY_IP = f"""table inet test {{
    chain input {{ type filter hook input priority 0; ip daddr != {SECONDARY_IP} tcp dport 6783 drop; }}
    chain output {{ type filter hook output priority 0; tcp dport 6783 drop; }}
}}"""


@pytest.mark.exhaustive
def test_vxlan_works_if_the_control_connection_uses_a_secondary_ip() -> None:
    with world("multihomed", 2, ()) as net:
        net.container("h1", "c1")
        net.container("h2", "c2")
        address = names_of(net.report("h1"))["c1"]
        net.lab.kill("h1")
        net.inside("h1", "ip", "address", "add", f"{SECONDARY_IP}/24", "dev", "eth0")
        net.inside("h1", "nft", ONLY_TO_SECONDARY_IP)
        net.lab.start("h1")
        net.weave("h2", "connect", SECONDARY_IP)
        net.wait("h2", lambda report: report["Links"][0]["Address"] == SECONDARY_IP, "the link has not moved")

        ping = ("ping", "-c5", "-W1", address)
        net.until(lambda: net.lab.execute("c2", *ping).stdout, lambda out: " 0% packet loss" in out, "pings are lost")
        assert net.report("h2")["Links"][0]["Mode"] == "vxlan"

        # Without h1's router, h2 can learn the primary IP only from its own kernel.
        with net.suspended("h1"):
            net.lab.kill("h2")
            net.lab.start("h2")
            assert " 0% packet loss" in net.inside("c2", *ping)
