"""Recognise the firewall chains that another program manages. No I/O.

Such a program rewrites its chains, and its rules reflect its own state. So the fix for a drop in such a chain is in the
program's configuration. The built-in chains of iptables, `DOCKER-USER` and all unknown chains belong to the operator.
"""

from dataclasses import replace
from typing import NamedTuple

from weave.api.diagnosis.findings import Finding
from weave.nft.foreign.evaluator import FirewallDrop
from weave.nft.foreign.ruleset import FirewallChain, FirewallRuleset


class ChainOwner(NamedTuple):
    """A program, the name prefixes of its iptables chains and nftables tables, and the fix for its drops."""

    name: str
    prefixes: tuple[str, ...]
    remedy: str = "allow the traffic in that program's configuration"
    enforces_pod_policy: bool = False


_CHANGE_POLICY = "allow the traffic in a network policy; if that program is uninstalled, reboot the node"
OWNERS = (
    ChainOwner("kube-router", ("KUBE-ROUTER", "KUBE-POD-FW", "KUBE-NWPLCY"), _CHANGE_POLICY, enforces_pod_policy=True),
    ChainOwner("kube-network-policies", ("kube-network-policies",), _CHANGE_POLICY, enforces_pod_policy=True),
    ChainOwner("Calico", ("cali-", "calico"), _CHANGE_POLICY, enforces_pod_policy=True),
    ChainOwner("Cilium", ("CILIUM_",), _CHANGE_POLICY, enforces_pod_policy=True),
    ChainOwner("kube-proxy", ("KUBE-", "kube-proxy"), "check the Service's endpoints with `kubectl describe service`"),
    ChainOwner("Docker", ("DOCKER", "docker-bridges"), "publish the port, or use a network that both containers share"),
    ChainOwner("Podman", ("NETAVARK", "netavark"), "check the options of the Podman network"),
    ChainOwner("ufw", ("ufw-", "ufw6-"), "allow the traffic with `ufw prepend allow` or `ufw route prepend allow`"),
    ChainOwner("firewalld", ("firewalld",), "allow the traffic with `firewall-cmd --permanent`, and reload firewalld"),
    ChainOwner("fail2ban", ("f2b-",), "remove the ban with `fail2ban-client unban`"),
    ChainOwner("CrowdSec", ("CROWDSEC", "crowdsec"), "remove the ban with `cscli decisions delete`"),
    ChainOwner("Tailscale", ("ts-",)),
    ChainOwner("NetBird", ("NETBIRD-", "netbird")),
    ChainOwner("wg-quick", ("wg-quick-",)),
    ChainOwner("libvirt", ("LIBVIRT_", "libvirt_network")),
    ChainOwner("Proxmox", ("PVEFW-", "proxmox-firewall")),
)
"""The first match decides."""


def find_chain_owner(chain: FirewallChain) -> ChainOwner | None:
    """Return the program that manages a chain; None if the operator does."""
    if chain.name == "DOCKER-USER":
        return None
    names = (chain.name, chain.table)
    return next((owner for owner in OWNERS if any(name.startswith(owner.prefixes) for name in names)), None)


def defer_to_chain_owner(finding: Finding, *drops: FirewallDrop | None) -> Finding:
    """Return a finding about drops, with a fix that edits no chain of another program."""
    for chain in (drop.chain for drop in drops if drop is not None):
        if (owner := find_chain_owner(chain)) is not None:
            return replace(finding, remedy=f"{owner.name} manages {chain.name}, so {owner.remedy}", fix_command="")
    return finding


def has_foreign_policy_controller(rules: FirewallRuleset) -> bool:
    """Return whether another program enforces network policy for pods, whose verdicts weave cannot evaluate."""
    return any(owner.enforces_pod_policy for owner in map(find_chain_owner, rules.chains.values()) if owner)
