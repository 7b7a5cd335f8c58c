"""The host's addresses are ranked by their kernel flags, so that BGP chooses a stable next hop."""

import subprocess
import sys

from tests.lab.world import LAB
from tests.scripts import read_script

pytestmark = LAB
SETUP = """
ip link add eth0 type veth peer name eth1
ip address add fd00::9/64 dev eth0 nodad
ip address add fd00::1/64 dev eth0 nodad valid_lft 900 preferred_lft 0
ip address add fd00::2/64 dev eth0 nodad valid_lft 900 preferred_lft 900
ip address add fd00::3/64 dev eth1  # stays tentative, because the link is down
exec "$0" -c "$1"
"""
LIST = read_script("router/list_stable_addresses")


def test_static_addresses_rank_before_dynamic_and_deprecated_addresses() -> None:
    done = subprocess.run(
        ["unshare", "--net", "sh", "-ec", SETUP, sys.executable, LIST], capture_output=True, text=True, check=True
    )
    assert done.stdout.split() == ["fd00::9", "fd00::2", "fd00::1"]
