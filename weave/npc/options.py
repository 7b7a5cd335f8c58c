"""Parse and validate the options of `weave-npc` from its arguments and environment."""

import argparse
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path

from weave.defaults import DEFAULT_NPC_SOCKET, DEFAULT_SOCKET, LOG_LEVELS, NPC_ACCEPTED_NAME, NPC_FILES_NAME
from weave.errors import LocalError
from weave.install.layout import STATE
from weave.model.addresses import parse_listen_address
from weave.model.durations import parse_duration
from weave.nft.hooks import is_quotable_ifname

DEFAULT_METRICS_ADDRESS = "127.0.0.1:6781"
MAX_INTERFACE_CHARACTERS = 15
MAX_MIN_LIFETIME_S = 7 * 86400
"""The limit of `--domain-min-lifetime`: one week."""
PROXY_PLACES = ("own", "apart", "only", "off")


@dataclass(frozen=True, slots=True)
class ControllerSettings:
    """One controller's options."""

    policy_dir: Path | None
    """None selects Kubernetes as the policy source, unless `is_managed` is set."""
    kubeconfig: Path | None
    """None selects the pod's service account."""
    node_name: str | None
    socket: Path
    status_socket: Path
    state_dir: Path
    metrics_address: tuple[str, int] | None
    allows_multicast: bool
    bridge: str
    log_level: str
    log_format: str
    http_proxy_mode: str
    """One of `PROXY_PLACES`."""
    domain_min_lifetime_s: int
    wipe: bool
    """Remove the rules and exit; all connections are then allowed."""
    resume: bool = False
    is_managed: bool = False
    """The router has started this process."""

    @property
    def uses_kubernetes(self) -> bool:
        """Return whether the policies come from Kubernetes."""
        return self.policy_dir is None and not self.is_managed

    @property
    def learned_domain_ips_path(self) -> Path:
        """Return the file for the learned IPs of domain names, next to the controller's socket."""
        return self.status_socket.with_suffix(".domains")

    @property
    def filtered_bridges_path(self) -> Path:
        """Return the file that lists the bridges on which the controller has set `nf_call_iptables`."""
        return self.status_socket.with_suffix(".bridges")

    @property
    def http_proxy_directory(self) -> Path:
        """Return the directory for the HTTP proxy's files, next to the controller's socket."""
        return self.status_socket.with_suffix(".http")

    @property
    def required_files_path(self) -> Path:
        """Return the record of the names of the policy files in force, which must survive a reboot."""
        return self.state_dir / NPC_FILES_NAME

    @property
    def accepted_files_path(self) -> Path:
        """Return the record of the last accepted version of the policy files, which must survive a reboot."""
        return self.state_dir / NPC_ACCEPTED_NAME


def build_parser() -> argparse.ArgumentParser:
    """Return the parser of the command line."""
    parser = argparse.ArgumentParser(
        prog="weave-npc",
        allow_abbrev=False,
        description="Enforce network policy on this host. Policy comes from Kubernetes, or from the router and a "
        "directory of manifests (--policy-dir). Without Kubernetes, the router starts weave-npc when it is needed.",
    )
    add = parser.add_argument
    add("--policy-dir", metavar="DIR", help="read policies from the YAML and JSON files in and below this directory")
    add("--kubeconfig", metavar="FILE", help="use this kubeconfig instead of the pod's service account")
    add("--node-name", metavar="NAME", help="name of this node in Kubernetes (default: NODE_NAME)")
    add("--socket", metavar="PATH", help=f"the router's API socket (default: WEAVE_SOCKET or {DEFAULT_SOCKET})")
    add(
        "--status-socket",
        metavar="PATH",
        help="socket on which this controller serves `weave policy` and the router (default: WEAVE_NPC_SOCKET or "
        f"{DEFAULT_NPC_SOCKET})",
    )
    add(
        "--metrics-addr",
        metavar="ADDRESS:PORT",
        default=DEFAULT_METRICS_ADDRESS,
        help="address to serve metrics on (default: %(default)s; 'off' disables them)",
    )
    add(
        "--allow-multicast",
        action=argparse.BooleanOptionalAction,
        default=True,
        help="let containers send and receive multicast, which no policy can select (default: yes)",
    )
    add("--bridge", metavar="NAME", default="weave", help="the router's bridge (default: %(default)s)")
    add(
        "--http-proxy",
        choices=PROXY_PLACES,
        default="own",
        help="where the proxy for HTTP rules runs. own: under this process (default). apart: in a separate "
        "container, so that connections survive a restart. only: be that container, and run only the proxy. "
        "off: run no proxy; ports with HTTP rules stay closed",
    )
    add(
        "--domain-min-lifetime",
        metavar="DURATION",
        help="keep an IP that was learned for a domain name rule allowed for at least this long, even if its TTL is "
        "shorter (default: WEAVE_NPC_DOMAIN_MIN_LIFETIME or 0)",
    )
    add("--log-level", metavar="LEVEL", help=f"one of {', '.join(LOG_LEVELS)} (default: WEAVE_LOG_LEVEL or info)")
    add("--log-format", choices=("text", "json"), default="text", help="key=value lines, or JSON")
    add("--managed", action="store_true", help=argparse.SUPPRESS)
    action = parser.add_mutually_exclusive_group().add_argument
    action("--wipe", action="store_true", help="remove all policy rules and exit; all traffic is then allowed")
    action("--resume", action="store_true", help="let the router enforce policy again after --wipe, and exit")
    return parser


def parse_options(argv: Sequence[str], environ: Mapping[str, str]) -> ControllerSettings:
    """Return the settings for these arguments and this environment; raise `LocalError` if they are invalid.

    A usage error exits with status 2 and a usage line, as in argparse.
    """
    args = build_parser().parse_args(argv)
    level = str(args.log_level or environ.get("WEAVE_LOG_LEVEL") or "info").lower()
    if level not in LOG_LEVELS:
        raise LocalError(f"invalid log level {level!r}; use one of {', '.join(LOG_LEVELS)}")
    if (
        not 0 < len(args.bridge) <= MAX_INTERFACE_CHARACTERS
        or not is_quotable_ifname(args.bridge)
        or " " in args.bridge
    ):
        raise LocalError(f"--bridge {args.bridge!r} is not a valid interface name")
    return ControllerSettings(
        policy_dir=Path(args.policy_dir) if args.policy_dir else None,
        kubeconfig=Path(args.kubeconfig) if args.kubeconfig else None,
        node_name=args.node_name or environ.get("NODE_NAME") or None,
        socket=Path(args.socket or environ.get("WEAVE_SOCKET") or DEFAULT_SOCKET),
        status_socket=Path(args.status_socket or environ.get("WEAVE_NPC_SOCKET") or DEFAULT_NPC_SOCKET),
        state_dir=Path(environ.get("WEAVE_STATE_DIR") or STATE),
        metrics_address=parse_listen_address(args.metrics_addr, "--metrics-addr"),
        allows_multicast=args.allow_multicast,
        bridge=args.bridge,
        log_level=level,
        log_format=args.log_format,
        http_proxy_mode=args.http_proxy,
        domain_min_lifetime_s=parse_duration(
            args.domain_min_lifetime or environ.get("WEAVE_NPC_DOMAIN_MIN_LIFETIME") or "0",
            "--domain-min-lifetime",
            minimum_s=0,
            maximum_s=MAX_MIN_LIFETIME_S,
        ),
        wipe=args.wipe,
        resume=args.resume,
        is_managed=args.managed,
    )
