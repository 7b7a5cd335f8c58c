"""The options of the router: names, defaults and help. `weave.config.settings` checks their values."""

import argparse
import sys
from collections.abc import Mapping
from functools import cache
from typing import NoReturn

from weave import __version__
from weave.defaults import DEFAULT_BGP_HOLD_TIME_S, DEFAULT_SOCKET, DEFAULT_STATE_DIR, LOG_LEVELS

DEFAULT_CONTROL_PORT = 6783
DEFAULT_VXLAN_PORT = 6784
DEFAULT_METRICS_ADDRESS = "127.0.0.1:6782"
DEFAULT_RANGE = "10.32.0.0/12"
DEFAULT_NETWORK_RANGE = "10.32.0.0/11"
"""The `--network-range` of `weave cluster name`. It contains the default range."""
DEFAULT_DNS_DOMAIN = "weave.local."
DEFAULT_FLOW_CACHE = "on"
DEFAULT_BGP_AS = 64513
"""The default local AS: the second private AS number (RFC 6996), because LAN routers often use the first."""
DEFAULT_CONNECTION_LIMIT = 30
"""The connection limit of a peer. 2 * log2(1,000 peers) is 20, the rest is head-room for targets."""


class _RouterArgumentParser(argparse.ArgumentParser):
    """A parser that reports usage errors in one line."""

    def error(self, message: str) -> NoReturn:
        """Print a one-line usage error that points to the list of options, and exit with status 2."""
        self.exit(2, f"{self.prog}: {message}; `weave router --help` lists the options\n")

    def print_help(self, _file: object = None) -> None:
        """Print the help to standard output. Unlike argparse, raise `OSError` if the write fails."""
        sys.stdout.write(self.format_help())


class _CommaListAction(argparse.Action):
    """A comma-separated list option. Repeating the option extends the list."""

    def __call__(
        self,
        _parser: argparse.ArgumentParser,
        namespace: argparse.Namespace,
        values: object,
        _option: str | None = None,
    ) -> None:
        before = getattr(namespace, self.dest)
        setattr(namespace, self.dest, f"{before},{values}" if before and before != values else values)


def build_parser(command: str = "weave router") -> argparse.ArgumentParser:
    """Return the argument parser of `weave router`. Its help text is the option reference."""
    parser = _RouterArgumentParser(
        prog=command,
        description="Run the router of this host in the foreground. `weave launch` takes the same options and starts "
        "it in the background.",
        epilog="Example: weave router --password-file /etc/weave/password 192.0.2.1 192.0.2.2",
        allow_abbrev=False,
    )
    parser.add_argument("peers", nargs="*", metavar="PEER", help="hosts to join: name or address, optionally :port")
    parser.add_argument("--version", action="version", version=f"weave {__version__}")
    _add_mesh_options(parser.add_argument_group("mesh"))
    _add_ipam_options(parser.add_argument_group("addresses"))
    _add_cluster_options(parser.add_argument_group("joined clusters"))
    _add_dns_options(parser.add_argument_group("names"))
    host = parser.add_argument_group("this host")
    _add_datapath_options(host)
    _add_container_options(host)
    _add_daemon_options(host)
    _add_external_ip_options(parser.add_argument_group("other networks"))
    return parser


@cache
def argparse_actions_by_option() -> Mapping[str, argparse.Action]:
    """Return the definition of each option of the router, by each of the option's spellings."""
    return {name: action for action in build_parser()._actions for name in action.option_strings}


def _add_mesh_options(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add("--password", metavar="SECRET", help="password of the mesh (prefer --password-file or WEAVE_PASSWORD)")
    add("--password-file", metavar="FILE", help="file whose first line is the password (default: /etc/weave/password)")
    add("--no-password", action="store_true", help="run an open, unencrypted mesh that any machine can join")
    add(
        "--accept-password-file",
        metavar="FILE",
        action="append",
        default=[],
        help="also accept peers that use this password (to change it without an outage); repeatable",
    )
    add("--members-file", metavar="FILE", help="without a password, admit only the peers in this file of weave-kube")
    add(
        "--trusted-subnets",
        action=_CommaListAction,
        metavar="CIDR,...",
        default="",
        help="underlay subnets over which container traffic may travel unencrypted",
    )
    add(
        "--direct-subnets",
        action=_CommaListAction,
        metavar="CIDR,...",
        default="",
        help="underlay subnets in which hosts exchange container traffic without VXLAN",
    )
    add("--nickname", metavar="NAME", help="display name of this host (default: the host name)")
    add("--host", metavar="ADDRESS", help="underlay address to listen on (default: all)")
    add("--port", type=int, default=DEFAULT_CONTROL_PORT, help="TCP port of the mesh (default: %(default)s)")
    add(
        "--advertise-address",
        metavar="ADDRESS",
        action="append",
        default=[],
        help="underlay address at which peers reach this host (default: detected); repeatable",
    )
    add("--no-discovery", action="store_true", help="connect to the given peers only")
    add(
        "--conn-limit",
        type=int,
        default=DEFAULT_CONNECTION_LIMIT,
        metavar="N",
        help="maximum number of connections that discovery opens (default: %(default)s)",
    )


def _add_ipam_options(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add(
        "--ipalloc-range",
        action=_CommaListAction,
        metavar="CIDR[,CIDR]",
        help="addresses for containers, the same on all hosts; for both families an IPv4 and an IPv6 range "
        f"(default: {DEFAULT_RANGE}; 'none' allocates none)",
    )
    add(
        "--ipalloc-default-subnet",
        action=_CommaListAction,
        metavar="CIDR[,CIDR]",
        help="subnet of a range to allocate from by default (default: all of it)",
    )
    add("--ipalloc-init", metavar="MODE", help="consensus[=N] (default), seed=PEERNAME,... or observer")
    add(
        "--rejoin",
        action="store_true",
        help="this host replaces a member: create no network, and wait until a host of the network connects",
    )


def _add_cluster_options(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add("--cluster-name", metavar="NAME", help="name of this host's cluster, so that it can join other clusters")
    add(
        "--network-range",
        action=_CommaListAction,
        metavar="CIDR[,CIDR]",
        help="range that contains the --ipalloc-range of all joined clusters, and no host address",
    )
    add(
        "--cluster-peer",
        action=_CommaListAction,
        metavar="PEER,...",
        default="",
        help="hosts of other clusters to connect to: name or address, optionally :port",
    )
    add(
        "--no-dns-fallback",
        action="store_true",
        help="resolve the names of other clusters only if they include the cluster name",
    )


def _add_dns_options(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add("--no-dns", action="store_true", help="disable the DNS server")
    add(
        "--no-weave-net-dns",
        action="store_true",
        help="after a migration from Weave Net, stop serving DNS at the IP of docker0",
    )
    add("--dns-domain", metavar="DOMAIN", default=DEFAULT_DNS_DOMAIN, help="DNS domain (default: %(default)s)")
    add(
        "--dns-address",
        metavar="ADDRESS[,ADDRESS]",
        default="",
        help="also serve DNS at this address, the same on all hosts; a second address is served by another host",
    )
    add(
        "--dns-cluster-domain",
        metavar="DOMAIN",
        default="",
        help="also serve the Kubernetes service names that `weave-kube agent` reports (cluster.local)",
    )
    add("--dns-ttl", default="1s", metavar="DURATION", help="TTL of DNS answers (default: %(default)s)")
    add(
        "--resolv-conf",
        metavar="FILE",
        default="/etc/resolv.conf",
        help="file that lists the upstream resolvers (default: %(default)s)",
    )


def _add_datapath_options(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add("--bridge", metavar="NAME", default="weave", help="bridge of the containers (default: %(default)s)")
    add("--mtu", type=int, metavar="BYTES", help="MTU of the overlay (default: underlay MTU minus VXLAN overhead)")
    add("--vxlan-port", type=int, default=DEFAULT_VXLAN_PORT, help="UDP port of VXLAN (default: %(default)s)")
    add(
        "--route-subnets", action="store_true", help="route between the container subnets in which this host is exposed"
    )
    add(
        "--no-source-guard",
        action="store_true",
        help="let containers send from any MAC and address, not only from their own",
    )
    add(
        "--no-vxlan",
        action="store_true",
        help="send all container traffic through the encrypted sleeve, never through VXLAN",
    )
    add(
        "--sleeve-apart",
        action="store_true",
        help="do not start the sleeve; a separate `weave-sleeve` process runs it and outlives router restarts",
    )
    add(
        "--no-host-firewall",
        action="store_true",
        help="add no rules to the firewall of this host; `weave launch` prints the rules to add manually",
    )
    add("--no-via", action="store_true", help="never forward for a service or an egress rule with `--via`")
    add("--no-flows", action="store_true", help="do not record connections for `weave flows`")
    add(
        "--flow-cache",
        action="store_true",
        default=None,
        help="let busy flows between containers bypass the bridge and nftables, if the kernel supports it "
        f"(WEAVE_FLOW_CACHE; {DEFAULT_FLOW_CACHE})",
    )
    add(
        "--no-flow-cache",
        action="store_false",
        dest="flow_cache",
        default=None,
        help="send every packet through the bridge and nftables",
    )


def _add_container_options(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add(
        "--expect-agent",
        action="store_true",
        help="start a Kubernetes pod only after `weave-kube agent` has reported its annotations",
    )
    add(
        "--plugin-mount-namespace",
        metavar="PATH",
        help="run other CNI plugins in this mount namespace, such as /proc/1/ns/mnt (default: the router's)",
    )
    add("--expect-npc", action="store_true", help="refuse CNI ADD until `weave-npc` has loaded its rules")
    add("--no-multicast-route", action="store_true", help="do not send containers' multicast over this network")
    add(
        "--no-masq-local",
        action="store_true",
        help="do not masquerade external clients, so that local containers see their source addresses",
    )
    add(
        "--docker",
        metavar="auto|off|SOCKET",
        default="auto",
        help="serve Docker's network driver `weave` where there is a Docker daemon (default: %(default)s)",
    )


def _add_daemon_options(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add("--state-dir", metavar="DIR", help=f"where the state is kept (WEAVE_STATE_DIR; {DEFAULT_STATE_DIR})")
    add("--socket", metavar="PATH", help=f"where the control API listens (WEAVE_SOCKET; {DEFAULT_SOCKET})")
    add(
        "--metrics-addr",
        metavar="ADDRESS:PORT",
        default=DEFAULT_METRICS_ADDRESS,
        help="where status and metrics are served read-only (default: %(default)s; 'off' disables it)",
    )
    add(
        "--prometheus-addr",
        metavar="ADDRESS:PORT",
        default="off",
        help="address that serves only metrics, for a remote Prometheus (default: off)",
    )
    add(
        "--ui-token-file",
        metavar="FILE",
        help="file with the token of the web UI and the reports on --metrics-addr (default: a generated token)",
    )
    add("--log-level", metavar="LEVEL", help=f"{', '.join(LOG_LEVELS)} (WEAVE_LOG_LEVEL; info)")
    add("--wipe", action="store_true", help=argparse.SUPPRESS)
    add("--log-format", choices=("text", "json"), default="text", help="log format (default: %(default)s)")


def _add_external_ip_options(group: argparse._ArgumentGroup) -> None:
    add = group.add_argument
    add(
        "--bgp",
        metavar="ADDRESS,as=N",
        action="append",
        default=[],
        help="announce the containers of this host to a BGP router with this AS number; also port=N, "
        "password-file=FILE; repeatable",
    )
    add(
        "--external-range",
        "--outside-range",
        action=_CommaListAction,
        metavar="RANGE",
        default="",
        help="pool of unused LAN addresses for `weave service add --external-ip any` (alias: --outside any), such as "
        "192.168.1.50-192.168.1.60",
    )
    add("--bgp-as", metavar="N", default=str(DEFAULT_BGP_AS), help="local AS number for BGP (default: %(default)s)")
    add(
        "--bgp-hold-time",
        metavar="DURATION",
        default=f"{DEFAULT_BGP_HOLD_TIME_S}s",
        help="time after which a BGP peer drops the routes of a failed host; at least 3s (default: %(default)s)",
    )
