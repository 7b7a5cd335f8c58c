"""`weave.router.uninstall` removes weave's rules from the host's firewall, and keeps the datapath."""

import subprocess
import sys

from tests.lab.world import LAB

pytestmark = LAB
SCRIPT = """
set -e
for iptables in iptables-legacy iptables-nft; do
    $iptables -P FORWARD DROP
    $iptables -N WEAVE-FORWARD
    $iptables -A WEAVE-FORWARD -i weave -j ACCEPT
    $iptables -A FORWARD -j WEAVE-FORWARD
    $iptables -A FORWARD -i other -j ACCEPT
done
nft 'add table inet weave_outside; add table inet weave-npc'
ip address add 169.254.67.83/32 dev lo scope host valid_lft 60 preferred_lft 0
ip address add 2001:db8::50/128 dev lo nodad valid_lft 60 preferred_lft 0
"$0" -m weave.router.uninstall
iptables-legacy-save; iptables-nft-save; nft list tables; ip address
"""


def test_only_the_firewall_chains_and_the_external_ips_are_removed() -> None:
    left = subprocess.run(
        ["unshare", "--net", "sh", "-c", SCRIPT, sys.executable], check=True, stdout=subprocess.PIPE, text=True
    ).stdout
    assert [line for line in left.splitlines() if "weave" in line.lower()] == ["table inet weave-npc"]
    assert "deprecated" not in left, "the kernel still answers for the VIPs"
    assert left.count("-A FORWARD -i other -j ACCEPT") == 2
