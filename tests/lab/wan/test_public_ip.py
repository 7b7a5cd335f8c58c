"""The VPS gets another public IP. The sites' NAT drops its packets, so WireGuard cannot roam to that IP."""

import json
from functools import partial

import pytest

from tests.lab.wan.network import HOSTS, Wan
from tests.lab.wan.underlay import VPS_PUBLIC_IP
from tests.lab.world import LAB
from weave.api.report import MODE_WIREGUARD
from weave.lab import kernel

pytestmark = [*LAB, pytest.mark.compat, pytest.mark.variant, pytest.mark.needs("dockerd", "conntrack")]
NEW_IP = "198.51.100.2"


def move_vps(wan: Wan, old_ip: str, new_ip: str) -> None:
    wan.change_public_ip("cloud", new_ip)
    kernel.run(*kernel.inside(wan.netns("cloud"), "conntrack", "-F"))  # only masqueraded flows end by themselves
    for host in HOSTS:
        wan.succeed(host, f"sed -i 's/^{old_ip} /{new_ip} /' /etc/hosts")


def address_of_vps(wan: Wan, host: str) -> str:
    links = json.loads(wan.succeed(host, "weave report"))["Links"]
    return next((link["Address"] for link in links if link["NickName"] == "vps"), "")


@pytest.mark.timeout(600)
def test_the_links_return_to_wireguard_before_its_session_expires(wan: Wan) -> None:
    move_vps(wan, VPS_PUBLIC_IP, NEW_IP)
    wan.until(lambda: wan.link_modes("home1").get("vps"), lambda mode: mode != MODE_WIREGUARD, "the tunnel is up")
    wan.wait_for_link_modes()

    move_vps(wan, NEW_IP, VPS_PUBLIC_IP)  # for the other tests of this lab
    for host in HOSTS[1:]:
        wan.until(partial(address_of_vps, wan, host), VPS_PUBLIC_IP.__eq__, f"{host} keeps the previous IP")
    wan.wait_for_link_modes()
