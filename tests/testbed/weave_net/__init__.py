"""An imitation of the state that Weave Net 2.8 leaves on a host, from its source and from runs of 2.8.1."""

import sys
from pathlib import Path

DIRECTORY = Path(__file__).parent
CONFLIST = """{"cniVersion": "0.3.0", "name": "weave", "plugins": [
    {"name": "weave", "type": "weave-net", "hairpinMode": true},
    {"type": "portmap", "capabilities": {"portMappings": true}, "snat": true}]}"""
UNIT = """[Service]
ExecStartPre=/usr/local/bin/weave launch --no-restart $PEERS
ExecStart=/usr/bin/docker attach weave
ExecStop=/usr/local/bin/weave stop
"""
"""The commands of Weave Net's systemd unit."""
WEAVER = ("sh", "-c", "printf weaver > /proc/$$/comm; echo started; while sleep 1; do :; done")
"""A process with the name of Weave Net's router."""


def kernel_state_command(iptables: str, bridge_cidr: str, local_ip: str, peer_ip: str) -> list[str]:
    """Return the command that creates the devices, rules, ipsets and IPsec state in its network namespace."""
    return ["bash", str(DIRECTORY / "kernel-state.sh"), sys.executable, iptables, bridge_cidr, local_ip, peer_ip]
