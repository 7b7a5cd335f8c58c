"""Read and check the network configuration that a runtime passes to a plugin on standard input.

An invalid value for one of weave's keys is an error, so that no setting is silently ignored. The `ipam` section is
parsed only if it names the plugin `weave-ipam`. CNI DEL parses only the keys that it needs and ignores invalid values,
so that a bad configuration cannot prevent a deletion.
"""

import re
from collections.abc import Mapping
from dataclasses import dataclass, field
from functools import lru_cache

from weave.cni.errors import CniError
from weave.cni.reading import JsonFields, decode_cni_config, invalid_config_error
from weave.cni.result import NO_DNS, CniResult, DnsSettings, ResultRoute, read_dns_settings, read_result, read_route
from weave.cni.versions import OLDEST
from weave.errors import LocalError
from weave.model.addresses import IPAddress, IPInterface, IPNetwork, parse_address, parse_ip_interface

OUR_IPAM = "weave-ipam"
_IPAM_KEYS = frozenset({"type", "subnet", "subnet6", "gateway", "gateway6", "routes", "ips"})
MAX_MTU = 65535
MAX_RATE_BITS = (1 << 63) - 1
"""The maximum bandwidth value of the reference CNI plugin. The kubelet passes this value for `no limit`."""
UNSET_BURST_BITS = (1 << 31) - 1
"""Pod annotations have no burst size, so runtimes pass at least this value. The first 256 MiB would not be limited."""
BURST_S = 0.1
"""The default burst size is this much time at the configured rate, but at least `LEAST_BURST_BITS`."""
LEAST_BURST_BITS = 1 << 20
MAX_ATTACHMENTS = 16 * 1024
"""The maximum number of attachments in a CNI GC request. A configuration of 1 MiB holds about 10,000."""
_KEPT = 8
"""The cache size for parsed configurations. A runtime passes the same bytes for nearly every container."""
_MAX_KEPT_BYTES = 16 * 1024
_NAME = re.compile(r"[A-Za-z0-9][A-Za-z0-9_.-]*", re.ASCII)
_BARE_NAME = re.compile(r"[^/\s]{1,255}")
_VERSION = re.compile(rb'"cniVersion"\s*:\s*"([0-9.]{1,15})"', re.IGNORECASE)


@dataclass(frozen=True, slots=True)
class RequestedAddress:
    """A requested static IP, with or without a prefix length."""

    address: IPAddress
    cidr: IPInterface | None = None


@dataclass(frozen=True, slots=True)
class IpamConf:
    """The `ipam` section of a CNI configuration."""

    type: str = ""
    """The name of the IPAM plugin. If empty or `weave-ipam`, this router allocates the addresses."""
    subnets: tuple[IPNetwork, ...] = ()
    gateways: tuple[IPAddress, ...] = ()
    routes: tuple[ResultRoute, ...] | None = None
    """The container's routes; if None, the container gets a default route."""
    addresses: tuple[RequestedAddress, ...] = ()
    ignored_keys: tuple[str, ...] = ()
    """Keys of other IPAM plugins, which weave ignores."""

    @property
    def is_weave_ipam(self) -> bool:
        """Return whether weave's IPAM allocates the addresses, rather than a delegated IPAM plugin."""
        return self.type in ("", OUR_IPAM)


@dataclass(frozen=True, slots=True)
class RateLimitConf:
    """The bandwidth limit of one direction: the rate in bit/s and the burst size in bits; 0 means no limit."""

    rate_bps: int = 0
    burst_bits: int = 0


@dataclass(frozen=True, slots=True)
class BandwidthConf:
    """The ingress and egress limits that the runtime passes in the CNI `bandwidth` capability."""

    ingress: RateLimitConf = RateLimitConf()
    """The limit for traffic to the container."""
    egress: RateLimitConf = RateLimitConf()

    def __bool__(self) -> bool:
        """Return whether an ingress or egress bandwidth limit is set."""
        return bool(self.ingress.rate_bps or self.egress.rate_bps)


@dataclass(frozen=True, slots=True)
class NetConf:
    """A parsed CNI network configuration."""

    cni_version: str
    name: str
    bridge: str = ""
    mtu: int | None = None
    hairpin: bool = True
    is_gateway: bool | None = None
    is_default_gateway: bool | None = None
    ip_masq: bool | None = None
    registers_pod_dns_names: bool = False
    """Register `POD.NAMESPACE.` under the weave domain."""
    uses_weave_dns: bool = False
    """Make the runtime configure weave DNS as the container's resolver."""
    ipam: IpamConf = IpamConf()
    dns: DnsSettings = NO_DNS
    addresses: tuple[RequestedAddress, ...] = ()
    mac: str = ""
    aliases: tuple[str, ...] = ()
    bandwidth: BandwidthConf = BandwidthConf()
    labels: Mapping[str, str] = field(default_factory=dict, hash=False)
    previous_result: CniResult | None = None
    valid_attachments: frozenset[tuple[str, str]] | None = None
    """The container and interface of each attachment that CNI GC must keep; None if the configuration has no list."""


@lru_cache(_KEPT)
def _parse_version_cached(data: bytes) -> str:
    try:
        return decode_cni_config(data).get_string("cniVersion") or OLDEST
    except CniError:
        match = _VERSION.search(data)
        return OLDEST if match is None else match[1].decode()


def read_cni_version(data: bytes) -> str:
    """Return a configuration's `cniVersion`, by default the oldest version. Other keys are not validated."""
    return _parse_version_cached(data) if len(data) <= _MAX_KEPT_BYTES else _parse_version_cached.__wrapped__(data)


def read_netconf(data: bytes) -> NetConf:
    """Parse a CNI network configuration; raise `CniError` if it is invalid."""
    return _read_netconf(data) if len(data) <= _MAX_KEPT_BYTES else _read_netconf.__wrapped__(data)


def read_netconf_for_del(data: bytes) -> NetConf:
    """Parse only the keys that CNI DEL needs: the network name and the IPAM plugin. Ignore invalid values."""
    try:
        top = decode_cni_config(data)
    except CniError:
        return NetConf(read_cni_version(data), "")
    name = top.get("name")
    ipam = top.get("ipam")
    plugin = JsonFields(ipam).get("type") if isinstance(ipam, dict) else None
    return NetConf(
        read_cni_version(data),
        name if isinstance(name, str) else "",
        ipam=IpamConf(plugin if isinstance(plugin, str) and _is_plugin_name(plugin) else ""),
    )


@lru_cache(_KEPT)
def _read_netconf(data: bytes) -> NetConf:
    top = decode_cni_config(data)
    ipam = _read_ipam(top.get_object("ipam"))
    runtime = top.get_object("runtimeConfig")
    args = top.get_object("args").get_object("cni")
    return NetConf(
        cni_version=top.get_string("cniVersion") or OLDEST,
        name=check_network_name(top.get_string("name")),
        bridge=top.get_string("bridge"),
        mtu=top.get_int("mtu", MAX_MTU) or None,
        hairpin=top.get_bool("hairpinMode") is not False,
        is_gateway=top.get_bool("isGateway"),
        is_default_gateway=top.get_bool("isDefaultGateway"),
        ip_masq=top.get_bool("ipMasq"),
        registers_pod_dns_names=top.get_bool("podNames") is True,
        uses_weave_dns=top.get_bool("weaveDNS") is True,
        ipam=ipam,
        dns=_read_runtime_dns(runtime.get_object("dns")).with_defaults(read_dns_settings(top.get_object("dns"))),
        addresses=_read_addresses(runtime, "ips") or _read_addresses(args, "ips") or ipam.addresses,
        mac=runtime.get_string("mac") or args.get_string("mac"),
        aliases=_read_aliases(runtime, top.get_string("name")),
        bandwidth=_read_bandwidth(runtime.get_object("bandwidth")),
        labels=_read_labels(args),
        previous_result=read_result(top.get_object("prevResult")) if top.has("prevResult") else None,
        valid_attachments=_read_valid_attachments(top),
    )


def check_network_name(name: str) -> str:
    """Return the name of a network; raise `CniError` if it is invalid."""
    if not name:
        raise invalid_config_error("name is missing: a network configuration needs the name of the network")
    if not _NAME.fullmatch(name):
        raise invalid_config_error(
            f"{name[:80]!r} is not a valid network name: use letters, digits, '_', '.' and '-', beginning "
            "with a letter or digit"
        )
    return name


def _read_ipam(fields: JsonFields) -> IpamConf:
    kind = fields.get_string("type")
    if kind:
        check_plugin_name(kind, "ipam.type")
    if not IpamConf(kind).is_weave_ipam:
        return IpamConf(kind)
    subnets = _require_one_subnet_per_family(
        [fields.get_ip_network("subnet"), fields.get_ip_network("subnet6")], "ipam.subnet"
    )
    gateways = [
        gateway
        for gateway in (fields.get_ip_address("gateway"), fields.get_ip_address("gateway6"))
        if gateway is not None
    ]
    routes = tuple(read_route(route) for route in fields.get_objects("routes")) if fields.has("routes") else None
    unused = tuple(sorted(fields.key_path(key)[:80] for key in fields.values if key.lower() not in _IPAM_KEYS))
    return IpamConf(kind, subnets, tuple(gateways), routes, _read_addresses(fields, "ips"), unused)


def check_plugin_name(name: str, field_path: str) -> None:
    """Raise `CniError` unless the plugin name is a plain file name.

    `field_path` is the JSON key for the error message.
    """
    if not name:
        raise invalid_config_error(f"{field_path} is missing: specify the CNI plugin, such as macvlan")
    if not _is_plugin_name(name):
        raise invalid_config_error(f"{field_path} {name[:80]!r} should be the name of a plugin, without a path")


def _is_plugin_name(name: str) -> bool:
    return _BARE_NAME.fullmatch(name) is not None and name not in (".", "..")


def _require_one_subnet_per_family(candidates: list[IPNetwork | None], subject: str) -> tuple[IPNetwork, ...]:
    subnets = [subnet for subnet in candidates if subnet is not None]
    if len({subnet.version for subnet in subnets}) < len(subnets):
        raise invalid_config_error(f"{subject} and {subject}6 must not be of the same address family")
    return tuple(subnets)


def _read_addresses(fields: JsonFields, key: str) -> tuple[RequestedAddress, ...]:
    return tuple(dict.fromkeys(parse_requested_address(text, fields.key_path(key)) for text in fields.get_strings(key)))


def parse_requested_address(text: str, field_path: str) -> RequestedAddress:
    """Parse a requested static IP, with or without a prefix length."""
    try:
        if "/" not in text:
            return RequestedAddress(parse_address(text))
        interface = parse_ip_interface(text)
    except LocalError as exc:
        raise invalid_config_error(f"{field_path}: {exc}") from exc
    return RequestedAddress(interface.ip, interface)


def _read_runtime_dns(fields: JsonFields) -> DnsSettings:
    return DnsSettings(fields.get_strings("servers"), "", fields.get_strings("searches"), fields.get_strings("options"))


def _read_bandwidth(fields: JsonFields) -> BandwidthConf:
    return BandwidthConf(_read_rate_limit(fields, "ingress"), _read_rate_limit(fields, "egress"))


def _read_rate_limit(fields: JsonFields, direction: str) -> RateLimitConf:
    rate = fields.get_int(f"{direction}Rate", MAX_RATE_BITS) or 0
    burst = fields.get_int(f"{direction}Burst", MAX_RATE_BITS) or 0
    if bool(rate) != bool(burst):
        raise invalid_config_error(
            f"{fields.key_path(f'{direction}Rate')} and {fields.key_path(f'{direction}Burst')} should be given together"
        )
    return RateLimitConf(rate, burst if burst < UNSET_BURST_BITS else default_burst_bits(rate))


def default_burst_bits(rate_bps: int) -> int:
    """Return the burst size for a limit that specifies only a rate."""
    return max(int(rate_bps * BURST_S), LEAST_BURST_BITS)


def _read_aliases(runtime: JsonFields, network: str) -> tuple[str, ...]:
    """Parse a container's DNS aliases: a single list from CNI, or one list per network from Podman."""
    if isinstance(aliases := runtime.get("aliases"), dict):  # the names of networks are case-sensitive
        return JsonFields({network: aliases.get(network)}, runtime.key_path("aliases")).get_strings(network)
    return runtime.get_strings("aliases")


def _read_labels(args: JsonFields) -> dict[str, str]:
    return {label.get_string("key"): label.get_string("value") for label in args.get_objects("labels")}


def _read_valid_attachments(root: JsonFields) -> frozenset[tuple[str, str]] | None:
    key = "cni.dev/valid-attachments"
    if not root.has(key):
        return None
    return frozenset(
        (attachment.get_string("containerID"), attachment.get_string("ifname"))
        for attachment in root.get_objects(key, MAX_ATTACHMENTS)
    )
