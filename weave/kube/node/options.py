"""Parse the options of `weave-kube` from its arguments and environment.

In a cluster the options are environment variables, and Weave Net's variables keep their meaning. This module also
builds the router's command line, so that the manifest needs no shell.
"""

import argparse
import shlex
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, field
from pathlib import Path

from weave import __version__
from weave.api.members import MEMBERS_FILE
from weave.defaults import DEFAULT_NPC_SOCKET, DEFAULT_SOCKET, DEFAULT_STATE_DIR, LOG_LEVELS
from weave.errors import LocalError
from weave.kube.loadbalancers.pool_config import PoolConfig, pool_config_from_environment
from weave.kube.node.cni import reference_plugins
from weave.kube.resource import as_text
from weave.model.addresses import IPNetwork, parse_address, parse_network

DEFAULT_RANGE = "10.32.0.0/12"
DEFAULT_NAMESPACE = "kube-system"
DEFAULT_READY_FILE = "/run/weave/agent-ready"
DEFAULT_ACCEPT_FILE = "/etc/weave/secret/accept"
DEFAULT_CNI_SOURCE = "/opt/weave/cni/weave-net"
DEFAULT_PROMETHEUS_ADDRESS = "0.0.0.0:6780"
"""The default listen address for metrics. The manifest names this port `metrics`."""
OTHER_RANGES = ("10.42.0.0/16", "10.244.0.0/16")
"""Common pod ranges: the default of k3s and RKE2, and the default of many other distributions."""
_RESERVED = (
    "--ipalloc-range",
    "--ipalloc-init",
    "--state-dir",
    "--socket",
    "--nickname",
    "--password",
    "--members-file",
    "--wipe",
    "--dns-address",
    "--dns-cluster-domain",
)
"""These router options are set by an environment variable or by the cluster record."""
_ON = ("1", "true", "yes")
ADDRESSES = {4: ("169.254.253.53", "169.254.253.54"), 6: ("fd57:6561:7665::53", "fd57:6561:7665::54")}
"""The default DNS addresses of every node, by IP family of the first pod range. DNS_ADDRESS overrides them."""
DEFAULT_DOMAIN = "weave.local"
OFF = "none"


@dataclass(frozen=True, slots=True)
class DnsOptions:
    """The configuration of weave DNS in this cluster."""

    is_enabled: bool
    domain: str
    """The domain, without the trailing dot."""
    addresses: tuple[str, ...]
    """The DNS addresses, which are the same on all nodes; empty if disabled."""
    has_stub_zone: bool
    """CoreDNS is configured to forward weave's domain."""
    cluster_domain: str
    """The cluster domain that the router serves; empty if disabled."""
    cluster_name: str = ""
    """The router's `--cluster-name`; empty if it has none. A named router serves `clusterset.local`."""

    @property
    def router_arguments(self) -> list[str]:
        """Return the DNS options as arguments for `weave router`."""
        if not self.is_enabled:
            return []
        return [
            *(["--dns-address", ",".join(self.addresses)] if self.addresses else []),
            *(["--dns-cluster-domain", self.cluster_domain] if self.cluster_domain else []),
        ]


def read_dns_options(
    environ: Mapping[str, str], extra_arguments: Sequence[str], version: int, *, has_stub_zone: bool
) -> DnsOptions:
    """Parse the DNS options from the environment and from `extra_arguments`, the extra arguments for `weave router`.

    `version` is the IP version (4 or 6) of the first pod range; it selects the default DNS server addresses.
    """
    args = environ.get("DNS_ADDRESS", "").strip()
    addresses: tuple[str, ...]
    if not args:
        addresses = ADDRESSES[version]
    elif args.lower() == OFF:
        addresses = ()
    else:
        addresses = tuple(argument.strip() for argument in args.split(","))
    try:
        for address in addresses:
            parse_address(address)
    except LocalError as exc:
        raise LocalError(f"DNS_ADDRESS={args} is invalid; use one or two addresses, or none: {exc}") from exc
    return DnsOptions(
        is_enabled="--no-dns" not in extra_arguments,
        addresses=addresses,
        cluster_name=_last_option_value(extra_arguments, "--cluster-name"),
        domain=_last_option_value(extra_arguments, "--dns-domain", DEFAULT_DOMAIN).strip(".").lower(),
        has_stub_zone=has_stub_zone,
        cluster_domain=environ.get("DNS_CLUSTER_DOMAIN", "").strip().strip("."),
    )


def _last_option_value(extra_arguments: Sequence[str], option: str, default: str = "") -> str:
    """Return the last value of an option in the router's arguments."""
    value = default
    for argument, following in zip(extra_arguments, (*extra_arguments[1:], ""), strict=False):
        if argument == option:
            value = following
        elif argument.startswith(f"{option}="):
            value = argument.partition("=")[2]
    return value


@dataclass(frozen=True, slots=True)
class NodeOptions:
    """One node's options."""

    command: str
    node: str
    namespace: str
    kubeconfig: Path | None
    ipam_range: str
    state_dir: Path
    socket: Path
    ready_file: Path
    expects_npc: bool
    npc_socket: Path
    second_password_file: Path
    """The file with a second accepted password; the file may be missing."""
    secret_file: Path | None
    """The mounted key of a Secret with the password; the file may be missing, unless `requires_secret` is set."""
    requires_secret: bool
    cni_source: Path
    cni_reference_source: Path
    cni_bin: Path
    cni_conf: Path
    hairpin: bool
    has_secondary_networks: bool
    """Pods can select secondary networks."""
    shared_k8s_namespaces: tuple[str, ...]
    """The namespaces whose networks all pods may select; `*` means all."""
    external_ip_pools: PoolConfig
    """The pool of external IPs for services of type LoadBalancer."""
    dns: DnsOptions
    api_server_cluster_ip: str
    """The cluster IP of the service `kubernetes.default`; empty outside a pod."""
    has_uninstall_hook: bool
    """A Helm hook removes the stub zone after an uninstall, so the agent needs no cleanup account."""
    purge: bool
    """The uninstall also removes the datapath and all state."""
    clears_external_ips: bool
    """The uninstall removes weave's external IPs from the status of services."""
    log_level: str
    log_format: str
    extra_arguments: tuple[str, ...] = field(default=())
    """Extra router arguments."""

    @property
    def pod_ranges(self) -> tuple[IPNetwork, ...]:
        """Return the address ranges of pods."""
        return _parse_subnets(self.ipam_range)

    @property
    def pod_range_conflict_error(self) -> str:
        """Return an error and its fix if the pod range contains the API server's cluster IP; otherwise empty."""
        try:
            service = parse_address(self.api_server_cluster_ip)
        except LocalError:  # a host name or an empty value does not reveal the service range
            return ""
        taken = [range_ for range_ in self.pod_ranges if service.version == range_.version and service in range_]
        if not taken:
            return ""
        other = next(
            argument for argument in OTHER_RANGES if service.version != 4 or service not in parse_network(argument)
        )
        return (
            f"the pod range {taken[0]} contains the address {service} of the service kubernetes.default, so "
            "pods could not reach services; use another range, the cluster-cidr of kube-proxy if it has one: "
            "kubectl -n kube-system patch configmap weave-net-options --patch "
            f'\'{{"data": {{"IPALLOC_RANGE": "{other}"}}}}\''
        )

    @property
    def device_cleanup_arguments(self) -> tuple[str, ...]:
        """Return the router's `--bridge` and `--vxlan-port` options, which identify the network devices to remove."""
        arguments = iter(self.extra_arguments)
        kept: list[str] = []
        for argument in arguments:
            if argument in ("--bridge", "--vxlan-port"):
                kept += [argument, next(arguments, "")]
            elif argument.startswith(("--bridge=", "--vxlan-port=")):
                kept.append(argument)
        return tuple(kept)

    def router_arguments(self, seed: Sequence[str], *, accepts_second_password: bool = False) -> list[str]:
        """Return the arguments for `weave router`.

        `accepts_second_password` makes the router accept a second mesh password.
        """
        return [
            "--nickname",
            self.node,
            "--ipalloc-range",
            self.ipam_range,
            "--ipalloc-init",
            f"seed={','.join(seed)}",
            "--state-dir",
            str(self.state_dir),
            "--socket",
            str(self.socket),
            "--members-file",
            str(self.state_dir / MEMBERS_FILE),
            "--expect-agent",
            "--docker",
            "off",  # the pod has no access to Docker, and the driver uses memory
            *(["--expect-npc"] if self.expects_npc else []),
            *self.dns.router_arguments,
            *(["--accept-password-file", str(self.second_password_file)] if accepts_second_password else []),
            *self.extra_arguments,
        ]


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of `weave-kube`."""
    parser = argparse.ArgumentParser(
        prog="weave-kube",
        allow_abbrev=False,
        description="Run weave on a node of a Kubernetes cluster.",
        epilog="Example: weave-kube router --mtu 1400   (extra arguments are passed to `weave router`)",
    )
    parser.add_argument("--version", action="version", version=f"weave {__version__}")
    parser.add_argument(
        "command",
        choices=("router", "agent", "uninstall-node", "uninstall"),
        help="router: register this node, then run the router; agent: sync the router with the "
        "cluster; uninstall-node: clean up this node after the DaemonSet is deleted; uninstall: "
        "wait for all nodes, then clean up the cluster",
    )
    add = parser.add_argument
    add("--node-name", metavar="NAME", help="this node (NODE_NAME)")
    add("--namespace", metavar="NAME", help=f"namespace of the cluster record (POD_NAMESPACE; {DEFAULT_NAMESPACE})")
    add("--kubeconfig", type=Path, metavar="FILE", help="kubeconfig, for use outside a pod (KUBECONFIG)")
    add("--state-dir", metavar="DIR", help=f"directory of the router's state (WEAVE_STATE_DIR; {DEFAULT_STATE_DIR})")
    add("--socket", metavar="PATH", help=f"the router's control API (WEAVE_SOCKET; {DEFAULT_SOCKET})")
    add(
        "--ready-file",
        type=Path,
        default=Path(DEFAULT_READY_FILE),
        metavar="PATH",
        help="file that exists while pods can start (default: %(default)s)",
    )
    add(
        "--npc-socket",
        type=Path,
        default=Path(DEFAULT_NPC_SOCKET),
        metavar="PATH",
        help="socket of the policy controller (default: %(default)s)",
    )
    add(
        "--accept-file",
        type=Path,
        default=Path(DEFAULT_ACCEPT_FILE),
        metavar="FILE",
        help="file with a second password to accept, if it exists and is not empty (default: %(default)s)",
    )
    add("--secret-file", type=Path, metavar="FILE", help="file whose whole content is the password, if the file exists")
    add("--require-secret", action="store_true", help="do not start the router if the --secret-file is missing")
    add(
        "--cni-source",
        type=Path,
        default=Path(DEFAULT_CNI_SOURCE),
        metavar="FILE",
        help="the plugin's executable (default: %(default)s)",
    )
    add(
        "--cni-reference-source",
        type=Path,
        default=reference_plugins.DEFAULT_SOURCE,
        metavar="DIR",
        help="directory with loopback and portmap, for a node that lacks them (default: %(default)s)",
    )
    add(
        "--cni-bin",
        type=Path,
        default=Path("/opt/cni/bin"),
        metavar="DIR",
        help="directory for the plugins (default: %(default)s)",
    )
    add(
        "--cni-conf",
        type=Path,
        default=Path("/etc/cni/net.d"),
        metavar="DIR",
        help="directory for their configuration (default: %(default)s)",
    )
    add(
        "--purge",
        action="store_true",
        help="uninstall, uninstall-node: also remove the datapath and all state, which disconnects running pods",
    )
    add("--external-ips", action="store_true", help="uninstall: remove weave's external IPs from all services")
    add("--log-level", metavar="LEVEL", help=f"{', '.join(LOG_LEVELS)} (WEAVE_LOG_LEVEL; info)")
    add("--log-format", choices=("text", "json"), default="text", help="format of the log (default: %(default)s)")
    return parser


def parse_options(argv: Sequence[str], environ: Mapping[str, str]) -> NodeOptions:
    """Return the options from these arguments and this environment; raise `LocalError` if they are invalid."""
    args, rest = build_parser().parse_known_args(argv)
    if rest and args.command != "router":
        raise LocalError(f"unknown argument {rest[0]!r}; see `weave-kube --help`")
    node = args.node_name or environ.get("NODE_NAME", "")
    if not node:
        raise LocalError("the name of this node is missing; set NODE_NAME or use --node-name")
    level = (args.log_level or environ.get("WEAVE_LOG_LEVEL") or "info").lower()
    if level not in LOG_LEVELS:
        raise LocalError(f"the log level {level!r} is invalid; use one of {', '.join(LOG_LEVELS)}")
    extra_arguments = _extra_router_arguments(rest, environ)
    range_ = environ.get("IPALLOC_RANGE") or DEFAULT_RANGE
    return NodeOptions(
        command=args.command,
        node=node,
        namespace=args.namespace or environ.get("POD_NAMESPACE") or DEFAULT_NAMESPACE,
        kubeconfig=args.kubeconfig,
        ipam_range=range_,
        state_dir=Path(args.state_dir or environ.get("WEAVE_STATE_DIR") or DEFAULT_STATE_DIR),
        socket=Path(args.socket or environ.get("WEAVE_SOCKET") or DEFAULT_SOCKET),
        ready_file=args.ready_file,
        expects_npc=is_env_enabled(environ, "EXPECT_NPC", default=True),
        npc_socket=args.npc_socket,
        second_password_file=args.accept_file,
        secret_file=args.secret_file,
        requires_secret=args.require_secret,
        cni_source=args.cni_source,
        cni_reference_source=args.cni_reference_source,
        cni_bin=args.cni_bin,
        cni_conf=args.cni_conf,
        hairpin=is_env_enabled(environ, "HAIRPIN_MODE", default=True),
        has_secondary_networks=is_env_enabled(environ, "NETWORKS", default=True),
        shared_k8s_namespaces=tuple(environ.get("NETWORK_NAMESPACES", "").replace(",", " ").split()),
        api_server_cluster_ip=environ.get("KUBERNETES_SERVICE_HOST", ""),
        has_uninstall_hook=is_env_enabled(environ, "UNINSTALL_HOOK", default=False),
        purge=args.purge,
        clears_external_ips=args.external_ips,
        log_level=level,
        log_format=args.log_format,
        external_ip_pools=pool_config_from_environment(
            environ,
            _parse_subnets(range_) + _parse_subnets(environ.get("NETWORK_RANGE", "")),
            is_default_class=is_env_enabled(environ, "LOAD_BALANCER_DEFAULT", default=True),
        ),
        dns=read_dns_options(
            environ,
            extra_arguments,
            6 if ":" in range_.partition(",")[0] else 4,
            has_stub_zone=is_env_enabled(environ, "DNS_STUB_ZONE", default=True),
        ),
        extra_arguments=extra_arguments if args.command != "agent" else (),
    )


def _parse_subnets(text_: str) -> tuple[IPNetwork, ...]:
    return tuple(parse_network(argument.strip()) for argument in text_.split(",") if argument.strip())


def _extra_router_arguments(rest: Sequence[str], environ: Mapping[str, str]) -> tuple[str, ...]:
    arguments = list(rest)
    if is_env_enabled(environ, "NO_MASQ_LOCAL", default=True):
        arguments.append("--no-masq-local")
    if is_env_enabled(environ, "SLEEVE_APART", default=False):
        arguments.append("--sleeve-apart")
    arguments += ["--prometheus-addr", environ.get("WEAVE_PROMETHEUS_ADDR") or DEFAULT_PROMETHEUS_ADDRESS]
    for name, option in (
        ("WEAVE_MTU", "--mtu"),
        ("CONN_LIMIT", "--conn-limit"),
        ("TRUSTED_SUBNETS", "--trusted-subnets"),
        ("DIRECT_SUBNETS", "--direct-subnets"),
        ("WEAVE_METRICS_ADDR", "--metrics-addr"),
        ("CLUSTER_NAME", "--cluster-name"),
        ("NETWORK_RANGE", "--network-range"),
        ("CLUSTER_PEERS", "--cluster-peer"),
        ("PLUGIN_MOUNT_NAMESPACE", "--plugin-mount-namespace"),
    ):
        value = as_text(environ.get(name))
        if value:
            arguments += [option, value]
    try:
        arguments += shlex.split(environ.get("EXTRA_ARGS", ""))
    except ValueError as exc:
        raise LocalError(f"cannot split EXTRA_ARGS into arguments: {exc}") from exc
    for argument in arguments:
        if argument.partition("=")[0] in _RESERVED:
            raise LocalError(
                f"{argument} cannot be used here, because weave-kube controls that option; remove it "
                "(the range, password and DNS options have the variables IPALLOC_RANGE, WEAVE_PASSWORD, "
                "DNS_ADDRESS and DNS_CLUSTER_DOMAIN)"
            )
    return tuple(arguments)


def is_env_enabled(environ: Mapping[str, str], name: str, *, default: bool) -> bool:
    """Return whether an environment variable is enabled: 1, true or yes."""
    value = environ.get(name, "")
    return value.lower() in _ON if value else default
