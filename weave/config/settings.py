"""The settings of a router: the options of `weave router` and `weave launch`, validated and typed.

This module does not inspect the host. It finds every error that is visible in the options alone, before the router
starts. Each error message is one line.
"""

import argparse
import socket
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from itertools import islice
from pathlib import Path

from weave.config.bgp import BgpPeerConfig, parse_asn, parse_bgp_peer, parse_hold_time
from weave.config.clusters import parse_cluster, parse_cluster_peers
from weave.config.options import DEFAULT_FLOW_CACHE, DEFAULT_RANGE, build_parser
from weave.defaults import DEFAULT_SOCKET, DEFAULT_STATE_DIR, LOG_LEVELS, MAX_PORT
from weave.dns.labels import is_valid_fqdn
from weave.dns.limits import MAX_RESOLV_CONF_BYTES
from weave.errors import LocalError
from weave.ipam.bootstrap.modes import ConsensusMode, InitMode, ObserverMode, RejoinMode, SeedMode
from weave.mesh.limits import MAX_ADDRESSES, MAX_OWNERS
from weave.model.address_ranges import AddressRanges, parse_ranges
from weave.model.addresses import IPAddress, IPNetwork, parse_address, parse_listen_address, parse_network
from weave.model.clusters import Cluster
from weave.model.durations import parse_duration
from weave.model.names import PeerName, parse_peer_name
from weave.net.crypt.limits import WIREGUARD_PORT_OFFSET
from weave.net.limits import MAX_MTU, MIN_MTU
from weave.net.model import DatapathConfig
from weave.net.naming import HOST_PREFIX, validate_interface_name
from weave.nft.hooks import is_quotable_ifname
from weave.system.router_command import SERVICE_OPTIONS
from weave.system.text_files import FileReadLimitError, decode_text, read_file

DOCKER_SOCKET = "/var/run/docker.sock"
MIN_RANGE_ADDRESSES = 4
MAX_NICKNAME = 64
MIN_TOKEN = 16
MAX_TTL_S = (1 << 31) - 1
"""The maximum DNS TTL: 31 bits (RFC 2181, 8)."""
NOT_FOR_CONTAINERS = tuple(
    (parse_network(text), words)
    for text, words in (
        ("0.0.0.0/8", "this host itself"),
        ("127.0.0.0/8", "loopback"),
        ("224.0.0.0/4", "multicast"),
        ("255.255.255.255", "broadcast"),
        ("::/127", "this host itself"),
        ("::ffff:0:0/96", "IPv4 in IPv6"),
        ("fe80::/10", "the link alone"),
        ("ff00::/8", "multicast"),
    )
)
"""Special-purpose networks that cannot carry unicast traffic between hosts, and their purpose."""
PLACEHOLDER_PEER = PeerName("02:00:00:00:00:00")
"""Placeholder: device names do not depend on the peer."""
_SWITCH = {**dict.fromkeys(("on", "1", "true", "yes"), True), **dict.fromkeys(("off", "0", "false", "no"), False)}
MAX_PASSWORD_FILE_BYTES = 1 << 20
"""Only the first line of a password or token file is used, but the file may contain more."""
_TWO_PASSWORDS = "give --password or --password-file, not both"


@dataclass(frozen=True, slots=True)
class Settings:
    """One router's options."""

    peers: tuple[str, ...]
    nickname: str
    passwords: tuple[str, ...] = field(repr=False)
    """Outbound connections use the first password; inbound peers may use any. If empty, see `members_file`."""
    password_file: Path | None
    """The file of the first password; None if that password is not from a file."""
    previous_passwords: tuple[str, ...] = field(repr=False)
    """The accepted passwords from files named `*.previous`. They expire once all known hosts have switched."""
    members_file: Path | None
    """The list of the Kubernetes nodes, from which IPAM learns which nodes are Ready."""
    admits_only_members: bool
    """Only the peers of `members_file` may connect, because there is no password."""
    encrypts_for_members: bool
    """The links are encrypted with the keys of `members_file`. `--no-password` turns that off."""
    trusted_subnets: tuple[IPNetwork, ...]
    direct_subnets: tuple[IPNetwork, ...]
    """Hosts in these subnets exchange container traffic without VXLAN."""
    host: IPAddress | None
    port: int
    vxlan_port: int
    advertise_address: tuple[IPAddress, ...]
    no_discovery: bool
    conn_limit: int
    ipalloc_init: InitMode
    is_default_ipalloc_init: bool
    """Whether the initial host count is the default: the number of peer arguments plus this host."""
    ipalloc_range: tuple[IPNetwork, ...]
    """One range, or an IPv4 and an IPv6 range in this order. If empty, this router manages no addresses."""
    is_explicit_ipalloc_range: bool
    """Whether the operator set the IPAM range. An explicit range may overlap host routes; the default range may not."""
    ipalloc_default_subnet: tuple[IPNetwork, ...]
    """One subnet for each range, in the same order. The default is the whole range."""
    cluster: Cluster | None
    """The local cluster; None without `--cluster-name`."""
    is_explicit_cluster_name: bool
    """Whether `--cluster-name` is set. It overrides the name from `weave cluster name`."""
    network_range: tuple[IPNetwork, ...]
    """The ranges that contain the IPAM ranges of all joined clusters."""
    cluster_peer: tuple[str, ...]
    no_dns: bool
    no_weave_net_dns: bool
    no_dns_fallback: bool
    """A name that the local cluster lacks is not looked up in the joined clusters."""
    dns_domain: str
    dns_cluster_domain: str
    """The DNS domain of Kubernetes services, or empty."""
    dns_ttl: int
    dns_addresses: tuple[IPAddress, ...]
    """The shared DNS addresses. The local router answers at the first, and another host's router at the second."""
    resolv_conf: Path
    bridge: str
    mtu: int | None
    no_multicast_route: bool
    no_source_guard: bool
    route_subnets: bool
    no_masq_local: bool
    """Local containers see the source addresses of external clients, even in a masqueraded subnet."""
    no_vxlan: bool
    """All container traffic goes through the sleeve."""
    standalone_sleeve: bool
    """The sleeve runs as a standalone process that the router does not start."""
    no_host_firewall: bool
    """Add no rules to the firewall of the host."""
    no_via: bool
    """Run no forwarder, whichever services name this host."""
    no_flows: bool
    """Do not record flows."""
    flow_cache: bool
    """Use the flow cache if the kernel supports it."""
    kubernetes_service_host: str | None
    """The address of the API server, which Kubernetes puts into the environment of each pod."""
    expect_agent: bool
    expect_npc: bool
    """Refuse CNI ADD while the policy controller's table is missing."""
    plugin_mount_namespace: Path | None
    """The mount namespace in which other CNI plugins run; None for the router's own."""
    docker_socket: Path | None
    """The socket of the Docker API; None disables the Docker network driver."""
    state_dir: Path
    socket: Path
    metrics_addr: tuple[str, int] | None
    prometheus_addr: tuple[str, int] | None
    """The address that serves only metrics."""
    ui_token: str = field(repr=False)
    """The token of `--ui-token-file`; if empty, the router derives a token from its private key."""
    bgp_peers: tuple[BgpPeerConfig, ...]
    bgp_asn: int
    bgp_hold_time_s: int
    external_range: AddressRanges
    """The pool from which the router allocates external IPs."""
    log_level: str
    log_format: str
    wipe: bool
    """Do not run: remove the state of a previous router process."""

    @property
    def is_in_pod(self) -> bool:
        """Return whether the router runs in a Kubernetes pod."""
        return self.kubernetes_service_host is not None

    @property
    def container_ranges(self) -> tuple[IPNetwork, ...]:
        """Return one container IP range for each address family of this cluster.

        The range is `--network-range`, which covers all joined clusters, or else `--ipalloc-range`.
        """
        whole = {network.version: network for network in self.network_range}
        return tuple(whole.get(range_.version, range_) for range_ in self.ipalloc_range)

    @property
    def policy_journal_path(self) -> Path:
        """Return the journal of a pending `weave policy apply`. `weave reset` removes it along with the state file."""
        return Path(f"{self.database_path}.policy-change")

    @property
    def encrypts(self) -> bool:
        """Return whether the router encrypts container traffic outside the trusted subnets."""
        return bool(self.passwords) or self.encrypts_for_members

    @property
    def database_path(self) -> Path:
        """Return the path of the state file."""
        return self.state_dir / "weave.db"

    @property
    def sleeve_socket(self) -> Path:
        """Return the path of the socket between the router and the process that runs sleeve, the user-space tunnel."""
        return self.socket.with_name(f"{self.socket.stem}-sleeve.sock")


def parse_settings(argv: Sequence[str], environ: Mapping[str, str]) -> Settings:
    """Return the settings for these arguments and this environment; raise `LocalError` if they are invalid.

    On a usage error, print one line and exit with status 2.
    """
    _refuse_trailing_comment(argv)
    args = build_parser().parse_args(argv)
    ranges = _parse_ranges(DEFAULT_RANGE if args.ipalloc_range is None else args.ipalloc_range)
    network = () if args.network_range is None else parse_network_range(args.network_range)
    cluster = parse_cluster(args.cluster_name, ranges, network)
    init_mode = _parse_ipalloc_init(args.ipalloc_init, len(set(args.peers)))
    passwords = _read_passwords(args, environ)
    admits_only_members = args.members_file is not None and not passwords
    return Settings(
        peers=tuple(dict.fromkeys(args.peers)),
        nickname=_parse_nickname(args.nickname or socket.gethostname()),
        passwords=passwords,
        password_file=None if args.password_file is None else Path(args.password_file).absolute(),
        previous_passwords=tuple(
            _read_password_file(path) for path in args.accept_password_file if path.endswith(".previous")
        ),
        members_file=None if args.members_file is None else Path(args.members_file).absolute(),
        admits_only_members=admits_only_members,
        encrypts_for_members=admits_only_members and not args.no_password,
        trusted_subnets=_deduplicate_and_check_count(_parse_subnets(args.trusted_subnets), "--trusted-subnets"),
        direct_subnets=_parse_direct_subnets(args.direct_subnets, ranges),
        host=_parse_unicast_address(args.host, "--host") if args.host else None,
        port=_check_port(args.port, "--port"),
        vxlan_port=_check_vxlan_port(args.vxlan_port, args.port),
        advertise_address=_deduplicate_and_check_count(
            map(_parse_advertise_address, args.advertise_address), "--advertise-address"
        ),
        no_discovery=args.no_discovery,
        conn_limit=_check_minimum(args.conn_limit, 2, "--conn-limit"),
        ipalloc_init=RejoinMode() if args.rejoin else init_mode,
        is_default_ipalloc_init=not args.rejoin and (args.ipalloc_init or "consensus") == "consensus",
        ipalloc_range=ranges,
        is_explicit_ipalloc_range=args.ipalloc_range is not None,
        ipalloc_default_subnet=_parse_default_subnets(args.ipalloc_default_subnet or "", ranges),
        cluster=cluster,
        is_explicit_cluster_name=cluster is not None,
        network_range=network,
        cluster_peer=parse_cluster_peers(args.cluster_peer, cluster, args.port),
        no_dns=args.no_dns,
        no_weave_net_dns=args.no_weave_net_dns,
        no_dns_fallback=args.no_dns_fallback,
        dns_domain=args.dns_domain if args.dns_domain.endswith(".") else args.dns_domain + ".",
        dns_addresses=_parse_dns_addresses(args, (*ranges, *network)),
        dns_cluster_domain=_parse_cluster_domain(args),
        dns_ttl=parse_duration(args.dns_ttl, "--dns-ttl", minimum_s=0, maximum_s=MAX_TTL_S),
        resolv_conf=_check_resolv_conf(Path(args.resolv_conf)),
        bridge=_check_bridge_name(args.bridge, args.vxlan_port),
        mtu=None if args.mtu is None else _check_bounds(args.mtu, MIN_MTU, MAX_MTU, "--mtu"),
        no_multicast_route=args.no_multicast_route,
        no_source_guard=args.no_source_guard,
        route_subnets=args.route_subnets,
        no_masq_local=args.no_masq_local,
        no_vxlan=args.no_vxlan,
        standalone_sleeve=args.sleeve_apart,
        no_host_firewall=args.no_host_firewall,
        no_via=args.no_via,
        no_flows=args.no_flows,
        flow_cache=_is_flow_cache_enabled(args.flow_cache, environ),
        kubernetes_service_host=environ.get("KUBERNETES_SERVICE_HOST"),
        expect_agent=args.expect_agent,
        expect_npc=args.expect_npc,
        plugin_mount_namespace=Path(args.plugin_mount_namespace) if args.plugin_mount_namespace else None,
        docker_socket=_find_docker_socket(args.docker, environ),
        state_dir=Path(args.state_dir or environ.get("WEAVE_STATE_DIR") or DEFAULT_STATE_DIR),
        socket=Path(args.socket or environ.get("WEAVE_SOCKET") or DEFAULT_SOCKET),
        metrics_addr=parse_listen_address(args.metrics_addr, "--metrics-addr"),
        prometheus_addr=parse_listen_address(args.prometheus_addr, "--prometheus-addr"),
        ui_token=_read_ui_token(args.ui_token_file),
        bgp_peers=_parse_bgp_peers(args.bgp),
        bgp_asn=parse_asn(args.bgp_as, "--bgp-as"),
        bgp_hold_time_s=parse_hold_time(args.bgp_hold_time),
        external_range=parse_ranges(args.external_range),
        log_level=_parse_log_level(args.log_level or environ.get("WEAVE_LOG_LEVEL") or "info"),
        log_format=args.log_format,
        wipe=args.wipe,
    )


def parse_network_range(text: str) -> tuple[IPNetwork, ...]:
    """Parse the value of `--network-range`; raise `LocalError` if it is invalid."""
    return _parse_ranges(text, "--network-range")


def _parse_cluster_domain(args: argparse.Namespace) -> str:
    domain, base = (f"{text.lower().strip('.')}." for text in (args.dns_cluster_domain, args.dns_domain))
    if domain == ".":
        return ""
    if not is_valid_fqdn(domain) or f".{domain}".endswith(f".{base}") or f".{base}".endswith(f".{domain}"):
        raise LocalError(
            f"--dns-cluster-domain {args.dns_cluster_domain} should be a domain that does not overlap "
            f"{base}, such as cluster.local"
        )
    return domain


def _parse_dns_addresses(args: argparse.Namespace, ranges: Sequence[IPNetwork]) -> tuple[IPAddress, ...]:
    words = [word.strip() for word in args.dns_address.split(",") if word.strip()]
    addresses = tuple(_parse_unicast_address(word, "--dns-address") for word in words)
    if len(addresses) != len(set(addresses)) or len(addresses) > 2 or len({ip.version for ip in addresses}) > 1:
        raise LocalError(
            f"--dns-address {args.dns_address} should be one address, or two different addresses of "
            "one family (both IPv4 or both IPv6)"
        )
    for address in addresses:
        if any(address in range_ for range_ in ranges):
            raise LocalError(
                f"--dns-address {address} is in the container range; choose an address outside it, "
                "such as 169.254.253.53"
            )
    return addresses if not args.no_dns else ()


def _parse_direct_subnets(text: str, ranges: Sequence[IPNetwork]) -> tuple[IPNetwork, ...]:
    subnets = _deduplicate_and_check_count(_parse_subnets(text), "--direct-subnets")
    if subnets and not ranges:
        raise LocalError(
            "--direct-subnets needs an --ipalloc-range: direct routing applies only to traffic within that range"
        )
    return subnets


def _find_docker_socket(text: str, environ: Mapping[str, str]) -> Path | None:
    """Return the path of Docker's API socket: from `--docker`, from DOCKER_HOST, or the default. None if `off`."""
    if text == "off":
        return None
    place = environ.get("DOCKER_HOST", DOCKER_SOCKET) if text == "auto" else text
    path = Path(place.removeprefix("unix://"))
    if text != "auto" and not path.is_absolute():
        raise LocalError(f"--docker {text} should be auto, off, or the path of Docker's API socket")
    return path if path.is_absolute() else Path(DOCKER_SOCKET)


def _is_flow_cache_enabled(option: bool | None, environ: Mapping[str, str]) -> bool:
    if option is not None:
        return option
    text = environ.get("WEAVE_FLOW_CACHE", "").strip().lower() or DEFAULT_FLOW_CACHE
    if text not in _SWITCH:
        raise LocalError(f"WEAVE_FLOW_CACHE={text} should be on or off")
    return _SWITCH[text]


def _parse_log_level(text: str) -> str:
    if text.lower() not in LOG_LEVELS:
        raise LocalError(f"the log level {text!r} should be one of {', '.join(LOG_LEVELS)}")
    return text.lower()


def _parse_nickname(text: str) -> str:
    if not text.isprintable() or len(text) > MAX_NICKNAME:
        raise LocalError(f"--nickname {text!r} is invalid: use at most {MAX_NICKNAME} printable characters")
    return text


def _refuse_trailing_comment(argv: Sequence[str]) -> None:
    """Raise `LocalError` for a trailing comment in the options file, which systemd passes on as arguments."""
    for previous, argument in zip(["", *argv], argv, strict=False):
        if argument.startswith("#") and previous not in ("--password", "--nickname"):
            raise LocalError(
                f"the arguments contain the comment sign `#`; in {SERVICE_OPTIONS}, put each comment on a line of its "
                "own, because systemd reads a trailing comment as part of the value"
            )


def _read_passwords(args: argparse.Namespace, environ: Mapping[str, str]) -> tuple[str, ...]:
    if args.password is not None and args.password_file is not None:
        raise LocalError(_TWO_PASSWORDS)
    first = _read_primary_password(args, environ)
    if args.no_password and first is not None:
        raise LocalError("--no-password cannot be combined with --password, --password-file or WEAVE_PASSWORD")
    others = [_read_password_file(path) for path in args.accept_password_file]
    if others and first is None:
        raise LocalError("--accept-password-file needs a primary password: add --password-file")
    return () if first is None else tuple(dict.fromkeys([first, *others]))


def _read_primary_password(args: argparse.Namespace, environ: Mapping[str, str]) -> str | None:
    if args.password_file is not None:
        return _read_password_file(args.password_file)
    if args.password is not None:
        return _check_password(args.password, "--password")
    secret = environ.get("WEAVE_PASSWORD")
    return None if secret is None else _check_password(secret, "WEAVE_PASSWORD")


def _check_password(secret: str, source: str) -> str:
    """Return the password; raise `LocalError` if it is empty, which would silently disable mesh authentication."""
    if not secret.strip():
        raise LocalError(f"the password in {source} is empty; to run an open mesh, use --no-password instead")
    return secret


def _read_password_file(path: str, subject: str = "password") -> str:
    """Return the first line of a file."""
    try:
        lines = decode_text(read_file(Path(path), MAX_PASSWORD_FILE_BYTES, allow_pipe=True)).splitlines()
    except OSError as exc:
        raise LocalError(f"cannot read the {subject} file {path}: {exc.strerror}") from exc
    if not lines or not lines[0].strip():
        raise LocalError(f"the {subject} file {path} is empty; its first line should be the {subject}")
    return lines[0].strip()


def _check_resolv_conf(path: Path) -> Path:
    """Refuse a resolv.conf that is too large or is a pipe. The file may be missing, because the router watches it."""
    try:
        read_file(path, MAX_RESOLV_CONF_BYTES)
    except FileReadLimitError as exc:
        raise LocalError(f"cannot read the --resolv-conf file {path}: {exc.strerror}") from exc
    except OSError:
        return path  # the forwarder logs the error
    return path


def _read_ui_token(path: str | None) -> str:
    token = "" if path is None else _read_password_file(path, "token")
    if path is not None and not (token.isascii() and len(token) >= MIN_TOKEN):
        raise LocalError(
            f"the token in {path} should have at least {MIN_TOKEN} ASCII characters: it protects "
            "the web UI; create a token with `openssl rand -hex 32`"
        )
    return token


def _parse_ipalloc_init(text: str | None, targets: int) -> InitMode:
    """Parse `--ipalloc-init`. By default, the IPAM consensus expects this host plus one host per peer argument."""
    mode, _, argument = (text or "consensus").partition("=")
    if mode == "observer" and not argument:
        return ObserverMode()
    if mode == "seed" and argument:
        return SeedMode(tuple(sorted({parse_peer_name(name) for name in argument.split(",")})))
    if mode == "consensus":
        if not argument:
            return ConsensusMode(targets + 1)
        if argument.isdecimal() and 0 < int(argument) <= MAX_OWNERS:
            return ConsensusMode(int(argument))
    raise LocalError(
        f"--ipalloc-init {text!r} should be consensus, consensus=N (up to {MAX_OWNERS} hosts), "
        "seed=PEERNAME,... or observer"
    )


def _parse_bgp_peers(texts: Sequence[str]) -> tuple[BgpPeerConfig, ...]:
    routers = [parse_bgp_peer(text, lambda path: _read_password_file(path, "password")) for text in texts]
    if len({(router.address, router.port) for router in routers}) != len(routers):
        raise LocalError("--bgp lists the same address twice; specify each BGP peer once")
    return tuple(routers)


def _parse_subnets(text: str) -> list[IPNetwork]:
    return [parse_network(entry.strip()) for entry in text.split(",") if entry.strip()]


def _parse_ranges(text: str, option: str = "--ipalloc-range") -> tuple[IPNetwork, ...]:
    """Parse the CIDR ranges in an option such as `--ipalloc-range`: at most one per address family, IPv4 first."""
    ranges = [] if text == "none" else _parse_subnets(text)
    if not ranges and text != "none":
        raise LocalError(f"{option} {text!r} contains no CIDR range; write one like {DEFAULT_RANGE}, or 'none'")
    for range_ in ranges:
        if range_.num_addresses < MIN_RANGE_ADDRESSES:
            raise LocalError(f"{option} {range_} is too small: the minimum size is {MIN_RANGE_ADDRESSES}")
        for network, purpose in NOT_FOR_CONTAINERS:
            if network.overlaps(range_):  # networks of two families do not
                raise LocalError(
                    f"{option} {range_} has addresses that no container can have: {network} is for "
                    f"{purpose}; choose a range like {DEFAULT_RANGE} or fd00:32::/64"
                )
    if len({range_.version for range_ in ranges}) != len(ranges):
        raise LocalError(
            f"{option} {text} has two ranges of one family; specify at most one IPv4 range and one IPv6 range"
        )
    return tuple(sorted(ranges, key=lambda range_: range_.version))


def _parse_default_subnets(text: str, ranges: Sequence[IPNetwork]) -> tuple[IPNetwork, ...]:
    """Return the default subnet of each range: the configured subnet, or the whole range."""
    chosen: dict[int, IPNetwork] = {range_.version: range_ for range_ in ranges}
    for subnet in _parse_subnets(text):
        range_ = chosen.get(subnet.version)
        if range_ is None or not subnet.subnet_of(range_):  # type: ignore[arg-type]
            raise LocalError(
                f"--ipalloc-default-subnet {subnet} does not lie in --ipalloc-range "
                f"{range_ or '(none is set for that IP version)'}"
            )
        chosen[subnet.version] = subnet
    return tuple(chosen.values())


def _check_port(number: int, option: str, maximum: int = MAX_PORT) -> int:
    if not 0 < number <= maximum:
        raise LocalError(f"{option} {number} should be a port from 1 to {maximum}")
    return number


def _check_vxlan_port(number: int, control: int) -> int:
    """Validate `--vxlan-port`. Raise `LocalError` if `--port` collides with the VXLAN or WireGuard port."""
    last = _check_port(number, "--vxlan-port", MAX_PORT - WIREGUARD_PORT_OFFSET) + WIREGUARD_PORT_OFFSET
    if number <= control <= last:
        raise LocalError(
            f"--port {control} is one of the UDP ports {number} to {last} that --vxlan-port {number} "
            "uses; change --port or --vxlan-port"
        )
    return number


def _check_bridge_name(name: str, vxlan_port: int) -> str:
    """Validate the bridge name: it must be a valid device name and differ from weave's other device names."""
    try:
        validate_interface_name(name)
    except LocalError as exc:
        raise LocalError(f"--bridge {exc}".replace("try eth0 or ethwe", "try weave")) from exc
    if not is_quotable_ifname(name):
        raise LocalError(
            f"--bridge {name!r} has a quote, backslash or asterisk, which nftables cannot match; choose another name"
        )
    others = set(DatapathConfig(PLACEHOLDER_PEER, bridge="", port=vxlan_port).devices)
    if name in others or name.startswith(HOST_PREFIX):
        raise LocalError(f"--bridge {name!r} is the name of another weave device; choose another name")
    return name


def _parse_unicast_address(text: str, option: str) -> IPAddress:
    address = parse_address(text)
    if address.is_multicast:
        raise LocalError(f"{option} {address} is a multicast address; specify a unicast address")
    return address


def _parse_advertise_address(text: str) -> IPAddress:
    address = _parse_unicast_address(text, "--advertise-address")
    if address.is_unspecified:
        raise LocalError(f"--advertise-address {address} is not routable; specify an address that peers can reach")
    return address


def _deduplicate_and_check_count[T](values: Iterable[T], option: str) -> tuple[T, ...]:
    """Deduplicate an option's IPs or subnets; raise `LocalError` if more than `MAX_ADDRESSES` remain."""
    unique = tuple(dict.fromkeys(values))
    if len(unique) > MAX_ADDRESSES:
        raise LocalError(f"{option} has {len(unique)} values; a peer can advertise at most {MAX_ADDRESSES}")
    return unique


def _check_minimum(number: int, low: int, option: str) -> int:
    if number < low:
        raise LocalError(f"{option} {number} is too small: the minimum is {low}")
    return number


def _check_bounds(number: int, low: int, high: int, option: str) -> int:
    if not low <= number <= high:
        raise LocalError(f"{option} {number} should be from {low} to {high}")
    return number


def strip_password_argument(argv: Sequence[str]) -> tuple[list[str], str | None]:
    """Remove `--password` from the arguments, so that the password does not appear in the process list.

    The option parser never sees the password, so this function raises `LocalError` if the password is empty or
    `--password-file` is also args. A `--password` without a value stays, so that the parser reports the error.
    """
    kept: list[str] = []
    secret: str | None = None
    words = iter(argv)
    for word in words:
        if word.startswith("--password="):
            secret = word.partition("=")[2]
        elif word != "--password":
            kept.append(word)
        else:
            following = list(islice(words, 1))
            if not following or _is_option(following[0]):
                kept += [word, *following]
            else:
                secret = following[0]
    if secret is not None:
        _check_password(secret, "--password")
        if any(word.partition("=")[0] == "--password-file" for word in kept):
            raise LocalError(_TWO_PASSWORDS)
    return kept, secret


def _is_option(argument: str) -> bool:
    """Return whether argparse treats an argument as an option rather than as the value of the previous option."""
    return len(argument) > 1 and argument.startswith("-")
