"""List and probe the kernel options that only some features need. docs/reference/kernel-options.md shows them."""

import errno
import os
import shutil
import socket
import subprocess
from collections.abc import Callable
from dataclasses import astuple
from functools import partial
from pathlib import Path

from weave.controllers.dns.dns_intercept import open_dns_nfqueue
from weave.errors import EnvironmentFailure
from weave.install.kernel import FILTER_HOOK, KernelOption, find_missing_options, ruleset_probe
from weave.model.addresses import ip_address, ip_network
from weave.net.crypt.capability import probe_kernel
from weave.net.host.namespace import run_in_netns
from weave.netlink import policy_routing, sock_diag
from weave.netlink.codec import Message
from weave.netlink.connection import Netlink, NetlinkFailure
from weave.netlink.constants import NETLINK_NETFILTER
from weave.netlink.netfilter import conntrack
from weave.nft.marks import CT_PROXIED
from weave.nft.routing import STANDBY_QUEUE

BRIDGE_SYSCTLS = Path("/proc/sys/net/bridge")
TCP_MD5SIG = 14


def describe_lost_features() -> list[str]:
    """Return a warning for each option that the kernel lacks; raise `ProbeUnavailable` if it cannot be probed."""
    return [
        f"this kernel lacks {option.name}; unavailable on this host: {option.purpose}"
        for option in find_missing_options(FEATURE_OPTIONS)
    ]


def _succeeds(attempt: Callable[[], object], namespace: int) -> bool:
    try:
        run_in_netns(namespace, attempt)
    except EnvironmentFailure, OSError:
        return False
    return True


def _dump_probe(protocol: int, message: Message) -> Callable[[int], bool]:
    def dump() -> None:
        with Netlink(protocol) as netlink:
            netlink.dump(message, "probe the kernel")

    return partial(_succeeds, dump)


def _listeners_probe(protocol: int) -> Callable[[int], bool]:
    return _dump_probe(conntrack.NETLINK_SOCK_DIAG, sock_diag.dump_listeners(socket.AF_INET, protocol))


def _ip_rule_probe(destination: str) -> Callable[[int], bool]:
    def add_rule() -> None:
        with Netlink() as netlink:
            netlink.run([policy_routing.add_lookup_main_rule(1, ip_network(destination))], "probe the kernel")

    return partial(_succeeds, add_rule)


def _nft_probe(rule: str, family: str = "inet") -> Callable[[int], bool]:
    return ruleset_probe(family, f"{FILTER_HOOK} {rule}")


def _open_tun() -> None:
    os.close(os.open("/dev/net/tun", os.O_RDWR))


def _destroy_absent_socket() -> None:
    absent = sock_diag.TcpSocket(socket.AF_INET, b"", 0, b"", 0, b"", 0, 0, 0, 0)
    with Netlink(conntrack.NETLINK_SOCK_DIAG) as netlink:
        try:
            netlink.run([sock_diag.reset_socket(absent)], "probe the kernel")
        except NetlinkFailure as exc:
            if exc.code != errno.ENOENT:
                raise


def _has_tcp_md5(_namespace: int) -> bool:
    """Pass an empty key structure, which only a kernel that knows the socket option rejects as invalid."""
    with socket.socket() as probe:
        try:
            probe.setsockopt(socket.IPPROTO_TCP, TCP_MD5SIG, 0)
        except OSError as exc:
            return exc.errno != errno.ENOPROTOOPT
    return True


def _has_nfqueue(namespace: int) -> bool:
    try:
        sockets = run_in_netns(namespace, partial(open_dns_nfqueue, ip_address("127.0.0.11"), STANDBY_QUEUE))
    except EnvironmentFailure:
        return False
    if sockets is not None:
        sockets.close()
    return True


def _has_br_netfilter(_namespace: int) -> bool:
    """Do not load the module: it would send the traffic of all bridges of the host through the firewall."""
    if BRIDGE_SYSCTLS.is_dir():
        return True
    command = ["modprobe", "--dry-run", "--quiet", "br_netfilter"]
    return shutil.which("modprobe") is not None and subprocess.run(command, check=False).returncode == 0


def _has_kernel_tunnel(_namespace: int) -> bool:
    return "" in astuple(probe_kernel())


FEATURE_OPTIONS = (
    KernelOption(
        "CONFIG_NETFILTER_NETLINK_QUEUE with CONFIG_NFT_QUEUE or the NFQUEUE target",
        "DNS names across hosts in Docker and Podman networks",
        _has_nfqueue,
    ),
    KernelOption("CONFIG_BRIDGE_NETFILTER", "policy, which needs the module br_netfilter", _has_br_netfilter),
    KernelOption("CONFIG_TUN", "the sleeve, which needs /dev/net/tun", partial(_succeeds, _open_tun)),
    KernelOption(
        "CONFIG_WIREGUARD or CONFIG_INET_ESP",
        "kernel encryption; the slower sleeve encrypts instead",
        _has_kernel_tunnel,
    ),
    KernelOption(
        "CONFIG_NF_CT_NETLINK",
        "conntrack updates for services, egress IPs and policy",
        _dump_probe(NETLINK_NETFILTER, conntrack.dump_entries()),
    ),
    KernelOption("CONFIG_NF_CONNTRACK_MARK", "services, egress IPs and policy", _nft_probe(CT_PROXIED.set())),
    KernelOption("CONFIG_NF_CONNTRACK_ZONES", "services, egress IPs and HTTP rules", _nft_probe("ct zone 1")),
    KernelOption("CONFIG_IP_MULTIPLE_TABLES", "external IPs, egress IPs and --publish", _ip_rule_probe("192.0.2.0/24")),
    KernelOption(
        "CONFIG_IPV6_MULTIPLE_TABLES", "external IPs and egress IPs with IPv6", _ip_rule_probe("2001:db8::/32")
    ),
    KernelOption("CONFIG_NFT_NUMGEN", "services and --dns-address", _nft_probe("numgen random mod 2 0")),
    KernelOption("CONFIG_NFT_HASH", "services", _nft_probe("jhash ip saddr mod 2 0")),
    KernelOption(
        "CONFIG_NFT_REJECT_INET",
        "services, egress rules, and the primary IP and host_binding_ipv4 in Docker networks",
        ruleset_probe("inet", "reject"),
    ),
    KernelOption(
        "CONFIG_NFT_FIB_INET", "services, egress IPs, published ports and policy", _nft_probe("fib daddr type local")
    ),
    KernelOption(
        "CONFIG_NFT_LIMIT",
        "flow counters, external IPs and reports of denied connections",
        _nft_probe("limit rate 1/second"),
    ),
    KernelOption(
        "CONFIG_NFT_LOG with CONFIG_NETFILTER_NETLINK_LOG",
        "domain name rules, names in flows, reports of denied connections, and weave policy apply",
        _nft_probe("log group 1"),
    ),
    KernelOption("CONFIG_NFT_DUP_IPV4", "the ICMP relay of external IPs", _nft_probe("dup to 192.0.2.1", "ip")),
    KernelOption("CONFIG_NFT_DUP_IPV6", "the ICMPv6 relay of external IPs", _nft_probe("dup to 2001:db8::1", "ip6")),
    KernelOption(
        "CONFIG_NFT_SOCKET",
        "the primary IP in Docker networks, --publish and HTTP rules",
        _nft_probe("socket transparent 1"),
    ),
    KernelOption("CONFIG_NFT_TPROXY", "HTTP rules", _nft_probe("meta l4proto tcp tproxy to :1")),
    KernelOption("CONFIG_NFT_FWD_NETDEV", "HTTP rules and direct mode", ruleset_probe("netdev", 'fwd to "lo"')),
    KernelOption("CONFIG_NFT_DUP_NETDEV", "HTTP rules", ruleset_probe("netdev", 'dup to "lo"')),
    KernelOption(
        "CONFIG_NETFILTER_EGRESS with nftables 1.0.1",
        "HTTP rules and direct mode",
        ruleset_probe("netdev", 'type filter hook egress device "lo" priority 0;'),
    ),
    KernelOption(
        "CONFIG_INET_DIAG",
        "--publish, HTTP rules and IPv6 DNAT in Docker networks",
        _listeners_probe(socket.IPPROTO_TCP),
    ),
    KernelOption(
        "CONFIG_INET_UDP_DIAG",
        "--publish and IPv6 DNAT in Docker networks",
        _listeners_probe(socket.IPPROTO_UDP),
        "CONFIG_INET_DIAG",
    ),
    KernelOption(
        "CONFIG_INET_DIAG_DESTROY",
        "the reset of stale connections of services and HTTP rules",
        partial(_succeeds, _destroy_absent_socket),
        "CONFIG_INET_DIAG",
    ),
    KernelOption("CONFIG_TCP_MD5SIG", "BGP passwords", _has_tcp_md5),
)
