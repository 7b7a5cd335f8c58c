"""The specification of a service, its syntax in commands and labels, and its report as JSON and as a table.

syntax  NAME PORT... [CHECK] [OPTION...], as in: shop 80:8080 53/udp http:/health near
PORT    PORT[:TARGET_PORT][/udp] or FIRST-LAST[/udp]
CHECK   the health check: tcp, http:/PATH, https:/PATH, dns or none, optionally with a port as in tcp:9000
OPTION  sticky, near, external-ip=192.168.1.50, external-ip=any,
        check-host=shop.example, check-interval=5, check-timeout=3, prefer-host=h1,h2
"""

import re
import shlex
from collections.abc import Collection, Iterable, Sequence
from dataclasses import dataclass, replace
from functools import lru_cache
from itertools import combinations
from typing import Literal, NotRequired, TypedDict

from weave.api.errors import NotFound
from weave.api.text.formatting import align_columns
from weave.api.text.ids import short_id
from weave.api.traffic.sites import normalise_host_name
from weave.api.traffic.via import forwarder_selector
from weave.api.traffic.vip import (
    ANY_OWNER,
    VipOwnerPolicy,
    VipReport,
    check_vip,
    parse_owner_policy,
    vip_candidate_rows,
)
from weave.defaults import MAX_PORT
from weave.errors import LocalError
from weave.model.addresses import parse_address
from weave.model.containers.labels import Labels, parse_labels
from weave.model.durations import parse_duration

MAX_PORTS = 16
"""The maximum number of ports and port ranges of a service. Each costs kernel memory in every container."""
MAX_EXTERNAL_IPS = 4
ANY = "any"
"""Requests a free external IP from the router's --external-range."""
MAX_MEMBERS_CHARACTERS = 600
MAX_PATH_CHARACTERS = 200
_CACHED_SELECTORS = 4096
"""After each attach, the router matches the selector of every service against every local container."""
CHECK_INTERVAL_S = 2
MAX_CHECK_INTERVAL_S = 300
CHECK_TIMEOUT_S = 1
MAX_CHECK_TIMEOUT_S = 10
"""A restarted router updates its service tables only after it has checked every local backend once."""
LABEL = "weave.service"
"""The Docker label that makes a container a backend of a service."""
ONE_OFF_LABEL = "com.docker.compose.oneoff"
"""Is `True` for a container of `docker compose run`, which has the labels of its Compose service."""
DEFAULT_PORT = ("tcp", 80)
_NAME = re.compile(r"[a-z0-9]([-a-z0-9]{0,61}[a-z0-9])?", re.ASCII)
_PORT = re.compile(r"([0-9]{1,5})(?::([0-9]{1,5}))?(?:/([a-z]+))?", re.ASCII)
_CHECK = re.compile(r"(tcp|dns)(?::([0-9]{1,5}))?|(https?):([0-9]{1,5})?(/[!-~]*)", re.ASCII)
_RANGE = re.compile(r"([0-9]{1,5})-([0-9]{1,5})(?:/(tcp|udp))?", re.ASCII)
_HOST = re.compile(r"(?=.{1,253}$)[a-z0-9_][-a-z0-9_]{0,62}(\.[a-z0-9_][-a-z0-9_]{0,62})*(:[0-9]{1,5})?", re.ASCII)
_CHECK_OPTIONS = ("check-host=", "check-interval=", "check-timeout=")
_OWNER_OPTIONS = ("prefer-host=", "exclude-host=")
_MEMBER_LABEL = "label:"
_EXTERNAL_IP_OPTIONS = ("external-ip=", "outside=")

Protocol = Literal["tcp", "udp"]


@dataclass(frozen=True, slots=True, order=True)
class ServicePort:
    """One port or port range of a service."""

    port: int
    target_port: int
    """The port on which the backends listen."""
    protocol: Protocol = "tcp"
    port_count: int = 1
    """The number of consecutive ports, starting at `port`. The ports of a range are not translated."""

    @property
    def last_port(self) -> int:
        """Return the highest port."""
        return self.port + self.port_count - 1

    @property
    def is_range(self) -> bool:
        """Return whether this is a range of more than one port."""
        return self.port_count > 1

    def first_common_port(self, other: ServicePort) -> int | None:
        """Return the lowest port that two port ranges have in common; None if they are disjoint."""
        first = max(self.port, other.port)
        return first if self.protocol == other.protocol and first <= min(self.last_port, other.last_port) else None

    def single_port_mapping(self, port: int) -> ServicePort | None:
        """Return the mapping of `port` to its target port; None if `port` is outside this service port range."""
        if not self.port <= port <= self.last_port:
            return None
        return ServicePort(port, self.target_port + port - self.port, self.protocol)

    def __str__(self) -> str:
        if self.is_range:
            return f"{self.port}-{self.last_port}/{self.protocol}"
        target = "" if self.target_port == self.port else f":{self.target_port}"
        return f"{self.port}{target}/{self.protocol}"


@dataclass(frozen=True, slots=True)
class HealthCheck:
    """The health check that each host runs on its local backends."""

    kind: Literal["tcp", "http", "https", "dns", "none"]
    port: int = 0
    path: str = ""
    host: str = ""
    """The HTTP Host header and the TLS server name (SNI). If empty, the header is the backend's address."""
    interval_s: int = CHECK_INTERVAL_S
    timeout_s: int = CHECK_TIMEOUT_S

    def __post_init__(self) -> None:
        """Raise `LocalError` if the health check's Host header, interval or timeout is invalid."""
        if self.host and self.kind not in ("http", "https"):
            raise LocalError("--check-host needs an HTTP or HTTPS health check; add --check http:/health")
        if self.host and _HOST.fullmatch(self.host) is None:
            raise LocalError(
                f"--check-host {self.host[:80]!r} is not a valid host name; use a name such as shop.example.com"
            )
        for option, seconds, limit in (
            ("interval", self.interval_s, MAX_CHECK_INTERVAL_S),
            ("timeout", self.timeout_s, MAX_CHECK_TIMEOUT_S),
        ):
            if not 1 <= seconds <= limit:
                raise LocalError(f"--check-{option} must be from 1 to {limit} seconds, not {seconds}")
        if self.kind == "none" and (self.interval_s, self.timeout_s) != (CHECK_INTERVAL_S, CHECK_TIMEOUT_S):
            raise LocalError("--check-interval and --check-timeout need a health check; add --check tcp:PORT")

    def __str__(self) -> str:
        if self.kind == "none":
            return self.kind
        return f"{self.kind}:{self.port}{self.path}"


@dataclass(frozen=True, slots=True)
class ServiceSpec:
    """A service as the operator specifies it, before its addresses are allocated."""

    name: str
    ports: tuple[ServicePort, ...]
    selector: str
    """Selects the backends: a container name, or `label:KEY=VALUE[,KEY=VALUE...]`."""
    health_check: HealthCheck
    is_sticky: bool = False
    """Each client stays on the same backend while that backend is up."""
    prefers_local_backends: bool = False
    """Clients use the backends on their local host while at least one is up."""
    external_ips: tuple[str, ...] = ()
    """The requested external IPs. Each is an address or `any`."""
    owner_policy: VipOwnerPolicy = ANY_OWNER
    targets: tuple[str, ...] = ()
    """The addresses and DNS names of backends outside the network (`weave.api.traffic.via`)."""
    via_hosts: tuple[str, ...] = ()
    """The hosts that forward to `targets`, as sorted lower-case nicknames."""
    site: str = ""
    """The host name under which the proxies of `weave sites` serve the first TCP port of `targets`."""
    publish_hosts: tuple[str, ...] = ()
    """The hosts on whose own addresses the ports are published, as sorted lower-case nicknames."""
    site_network: str = ""
    """The network whose proxies serve `site`."""

    def __post_init__(self) -> None:
        """Raise `LocalError` if the specification is invalid."""
        check_service_name(self.name)
        if not 1 <= len(self.ports) <= MAX_PORTS:
            raise LocalError(f"the service {self.name} has {len(self.ports)} ports; specify 1 to {MAX_PORTS} ports")
        for first, second in combinations(self.ports, 2):
            if (port := first.first_common_port(second)) is not None:
                raise LocalError(
                    f"the service {self.name} has a duplicate port, {port}/{first.protocol}; specify each port once"
                )
        if self.owner_policy != ANY_OWNER and not self.external_ips:
            raise LocalError("--prefer-host and --exclude-host choose the owner of an external IP; add --external-ip")
        if len(self.external_ips) > MAX_EXTERNAL_IPS:
            raise LocalError(
                f"the service {self.name} has {len(self.external_ips)} external IPs; the limit is {MAX_EXTERNAL_IPS}"
            )
        parse_selector_labels(self.selector)
        self._check_targets()

    def _check_targets(self) -> None:
        if self.targets and not self.via_hosts:
            raise LocalError("--to needs the hosts that reach the target on their LAN; add --via NICKNAME")
        if self.via_hosts and not self.targets:
            raise LocalError("--via needs the device to forward to; add --to ADDRESS")
        if self.targets and self.selector != forwarder_selector(self.name):
            raise LocalError("--to and --of both select the backends; remove one of the two options")
        if self.site_network and not self.site:
            raise LocalError("--site-network chooses the proxies of a site; add --site NAME")
        if self.site and not self.targets:
            raise LocalError("--site needs --to; give a container the label weave.site instead")
        if self.site and normalise_host_name(self.site) != self.site:
            raise LocalError(f"--site {self.site[:80]!r} is not a valid host name; use a name such as nas.example.com")
        if self.site and all(port.protocol != "tcp" for port in self.ports):
            raise LocalError("--site needs a TCP port; list the device's HTTP port first")

    @property
    def needs_operator(self) -> bool:
        """Return whether the service opens a LAN or takes a host's port, so that no container label may change it."""
        return bool(self.targets or self.publish_hosts)

    def selects_container(self, names: Collection[str], labels: Labels) -> bool:
        """Return whether a container with these names and labels is a backend of the service."""
        required = parse_selector_labels(self.selector)
        if required is None:
            return self.selector in names
        if labels.get(ONE_OFF_LABEL) == "True" and ONE_OFF_LABEL not in required:
            return False
        return all(labels.get(key) == value for key, value in required.items())


class BackendReport(TypedDict):
    """The status of one backend of a service."""

    Address: str
    ContainerID: str
    NickName: str
    """The nickname of the backend's host."""
    State: str
    """`up`, `down`, `starting`, `draining`, or `unreachable` if the backend's host is unreachable."""
    Reason: str
    """Why the last health check failed; empty while the backend is up."""
    SeesClients: bool
    """Whether the backend sees the source IP of external clients. Otherwise the VIP's owner masquerades them."""
    ServiceIP: NotRequired[str]
    """The service IP in the network of this address. Present only if the service is in several networks."""


class HostPortConflictReport(TypedDict):
    """A port or port range that a host does not publish."""

    Port: str
    User: str
    """What has the port instead, such as `Docker` or `the process master`."""


class PublishReport(TypedDict):
    """The state of a service on one host of `--publish`."""

    Host: str
    State: str
    """`published`, `unreachable`, or `pending` until the host has confirmed the current ports."""
    Conflicts: list[HostPortConflictReport]


class ServiceReport(TypedDict):
    """The status of one load-balanced service: its IPs, ports, health check and backends."""

    Name: str
    Addresses: list[str]
    Ports: list[str]
    """Each as PORT[:TARGET_PORT]/PROTOCOL, such as `80:8080/tcp`, or as FIRST-LAST/PROTOCOL."""
    Of: str
    Check: str
    CheckHost: str
    CheckIntervalSeconds: int
    CheckTimeoutSeconds: int
    Sticky: bool
    Near: bool
    Backends: list[BackendReport]
    Conflicts: list[str]
    """Service IPs that other hosts allocated for the same name during a partition. They do not work."""
    Outside: list[VipReport]
    """The external IPs and their owners."""
    SecondsDown: float
    """How long no backend has been up, at most since this router started; 0 while a backend is up."""
    To: NotRequired[list[str]]
    """The values of `--to`. This key and the next five are present only if their option is used."""
    Via: NotRequired[list[str]]
    ViaSubnets: NotRequired[list[str]]
    """The subnets of `--address`, for a service with `--via`."""
    Site: NotRequired[str]
    SiteNetwork: NotRequired[str]
    Publish: NotRequired[list[str]]
    Published: NotRequired[list[PublishReport]]
    Owners: NotRequired[list[str]]
    """The workloads whose labels declare the service."""
    """The state on each host of `Publish`."""
    Changes: NotRequired[list[str]]
    """One sentence for each changed setting. Present only in the reply to a request that updates a service."""


def check_service_name(name: str) -> str:
    """Return the name of a service; raise `LocalError` if the name is invalid."""
    if _NAME.fullmatch(name) is None:
        raise LocalError(
            f"{name[:80]!r} is not a valid service name; use up to 63 lowercase letters, digits and "
            "'-', and start and end with a letter or digit"
        )
    return name


@lru_cache(maxsize=_CACHED_SELECTORS)
def parse_selector_labels(selector: str) -> Labels | None:
    """Return the labels of a backend selector; None if the selector is a container name."""
    if len(selector) <= MAX_MEMBERS_CHARACTERS:
        if selector.startswith(_MEMBER_LABEL):
            return parse_labels(selector.removeprefix(_MEMBER_LABEL).split(","))
        if _NAME.fullmatch(selector):
            return None
    raise LocalError(
        f"{selector[:80]!r} is not a valid backend selector; use a container name such as web, or label:app=web"
    )


def parse_port(text: str) -> ServicePort:
    """Parse a port such as `80`, `80:8080` or `53/udp`, or a port range such as `10000-20000/udp`.

    The protocol may also come first, as in `udp/53`.
    """
    prefix, _, rest = text.lower().partition("/")
    normalised = f"{rest}/{prefix}" if prefix in ("tcp", "udp") else text.lower()
    if (match := _RANGE.fullmatch(normalised)) is not None and 1 <= int(match[1]) <= int(match[2]) <= MAX_PORT:
        first = int(match[1])
        last = int(match[2])
        return ServicePort(first, first, "udp" if match[3] == "udp" else "tcp", last - first + 1)
    match = _PORT.fullmatch(normalised)
    if match is not None:
        port = int(match[1])
        target = int(match[2] or match[1])
        protocol = match[3] or "tcp"
        if 1 <= port <= MAX_PORT and 1 <= target <= MAX_PORT:
            if protocol == "tcp":
                return ServicePort(port, target)
            if protocol == "udp":
                return ServicePort(port, target, "udp")
    raise LocalError(
        f"{text[:40]!r} is not a valid service port; use 80, 80:8080 (backends listen on 8080), "
        "53/udp, or a range without a target port, such as 10000-20000/udp"
    )


def parse_external_ips(arguments: Iterable[str]) -> tuple[str, ...]:
    """Normalise and deduplicate external IPs; raise `LocalError` if a value is neither a valid VIP nor `any`."""
    return tuple(sorted({word if word == ANY else str(check_vip(parse_address(word))) for word in arguments}))


def parse_health_check(text: str, ports: Sequence[ServicePort]) -> HealthCheck:
    """Parse a health check: `tcp`, `tcp:9000`, `http:/health`, `http:9000/health`, `https:/health`, `dns` or `none`.

    The default port is the first TCP target port; for `dns`, the first UDP target port comes before it. An empty text
    means `tcp`, or `none` for a UDP-only service.
    """
    first = next((port.target_port for port in ports if port.protocol == "tcp"), 0)
    if text == "none" or (not text and not first):
        return HealthCheck("none")
    match = _CHECK.fullmatch(text or "tcp")
    if match is None or len(text) > MAX_PATH_CHARACTERS:
        raise LocalError(
            f"{text[:80]!r} is not a valid health check; use tcp, tcp:9000, http:/health, "
            "http:9000/health, https:/health, dns, dns:5353 or none"
        )
    is_dns = match[1] == "dns"
    if is_dns:
        first = next((port.target_port for port in ports if port.protocol == "udp"), first)
    port = int(match[2] or match[4] or first)
    if not 1 <= port <= MAX_PORT:
        needed = "a UDP port, as in dns:5353" if is_dns else "a TCP port, as in tcp:9000 or http:9000/health"
        raise LocalError(f"the health check {text!r} needs {needed}")
    if not match[3]:
        return HealthCheck("dns" if is_dns else "tcp", port)
    return HealthCheck("https" if match[3] == "https" else "http", port, match[5])


def apply_health_check_options(
    check: HealthCheck, host: str | None, interval_s: int | None, timeout_s: int | None
) -> HealthCheck:
    """Return a copy of a health check with this Host header, interval and timeout. None selects the default."""
    return replace(
        check,
        host=(host or "").strip().lower().removesuffix("."),
        interval_s=CHECK_INTERVAL_S if interval_s is None else interval_s,
        timeout_s=CHECK_TIMEOUT_S if timeout_s is None else timeout_s,
    )


def parse_check_duration(text: str | None, option: str) -> int | None:
    """Parse the interval or timeout of a health check, if it is given. `HealthCheck` checks the maximum."""
    return None if text is None else parse_duration(text, option)


def find_service(services: Sequence[ServiceReport], argument: str, domain: str) -> ServiceReport | None:
    """Find a service by its name, with or without the DNS domain, or by a service IP."""
    name = argument.lower().rstrip(".").removesuffix("." + domain.rstrip("."))
    return next((row for row in services if name == row["Name"] or argument in row["Addresses"]), None)


def count_backends(service: ServiceReport) -> tuple[int, int]:
    """Return the numbers of healthy backends and of all backends. A container in several networks counts once."""

    def identify(row: BackendReport) -> tuple[object, ...]:
        is_listed_per_network = "ServiceIP" in row and row["ContainerID"]
        return (
            (row["NickName"], row["ContainerID"], ":" in row["Address"])
            if is_listed_per_network
            else (row["NickName"], row["Address"])
        )

    rows = service["Backends"]
    return len({identify(row) for row in rows if row["State"] == "up"}), len(set(map(identify, rows)))


def describe_backends(service: ServiceReport) -> str:
    """Return the backend selector of a service or, if the backends are outside the network, the targets."""
    return ",".join(service.get("To", ())) or service["Of"]


def backend_addresses(service: ServiceReport) -> frozenset[str]:
    """Return the IPs of a service's backends.

    If the service selects its backends by container name rather than by labels, the result includes that name.
    """
    names = [service["Of"]] if parse_selector_labels(service["Of"]) is None else []
    return frozenset([*names, *(row["Address"] for row in service["Backends"])])


def find_port(service: ServiceReport, protocol: str, port: int) -> ServicePort:
    """Return the service's port with this protocol and number; raise `NotFound` if there is none.

    If `port` is 0, return 80/tcp if the service has it, and otherwise the service's first port.
    """
    ports = list(map(parse_port, service["Ports"]))
    protocol, number = (protocol, port) if port else DEFAULT_PORT
    matching = [
        selected
        for service_port in ports
        if service_port.protocol == protocol and (selected := service_port.single_port_mapping(number))
    ]
    if port and not matching:
        raise NotFound(
            f"the service {service['Name']} has no port {protocol}/{port}; it has {', '.join(map(str, ports))}"
        )
    return (matching or ports)[0]


def service_label_selector(name: str) -> str:
    """Return the backend selector for the containers whose service label names the service `name`."""
    return f"{_MEMBER_LABEL}{LABEL}={name}"


def parse_service_label(text: str) -> ServiceSpec:
    """Parse the value of the service label. The module docstring shows the syntax."""
    name, *rest = text.split() or [""]
    ports = [parse_port(word) for word in rest if word[0].isdigit()]
    options = {word for word in rest if word in ("sticky", "near")}
    external = [word for word in rest if word.startswith(_EXTERNAL_IP_OPTIONS)]
    checks = [
        word
        for word in rest
        if not word[0].isdigit()
        and word not in {*options, *external}
        and not word.startswith(_CHECK_OPTIONS + _OWNER_OPTIONS)
    ]
    if len(checks) > 1:
        raise LocalError(
            f"the label {LABEL} has two health checks, {checks[0]!r} and {checks[1]!r}; use one, as in "
            '"shop 80:8080 http:/health"'
        )
    values = {key: value for key, _, value in (word.partition("=") for word in rest)}
    check = apply_health_check_options(
        parse_health_check("".join(checks), ports),
        values.get("check-host"),
        parse_check_duration(values.get("check-interval"), "check-interval"),
        parse_check_duration(values.get("check-timeout"), "check-timeout"),
    )
    preferred, excluded = (
        [word.removeprefix(option) for word in rest if word.startswith(option)] for option in _OWNER_OPTIONS
    )
    return ServiceSpec(
        check_service_name(name),
        tuple(ports),
        service_label_selector(name),
        check,
        "sticky" in options,
        "near" in options,
        parse_external_ips(word.partition("=")[2] for word in external),
        parse_owner_policy(preferred, excluded),
    )


def render_services(services: Sequence[ServiceReport]) -> str:
    """Render the services, their backends and their external IPs as tables."""
    if not services:
        return "no services; `weave service add --help` shows how to add one\n"
    rows = [("SERVICE", "ADDRESS", "PORTS", "OF", "CHECK", "OPTIONS", "UP"), *map(_service_row, services)]
    backends = [
        ("SERVICE", "CONTAINER", "ADDRESS", "HOST", "STATE"),
        *(
            (
                service["Name"],
                short_id(backend["ContainerID"]) or "-",
                backend["Address"],
                backend["NickName"],
                _format_backend_state(backend, has_external_ip=bool(service["Outside"])),
            )
            for service in services
            for backend in service["Backends"]
        ),
    ]
    lines = [
        *align_columns(rows),
        "",
        *(align_columns(backends) if len(backends) > 1 else ["no containers belong to them yet"]),
    ]
    vips = [row for service in services for row in vip_candidate_rows(service["Name"], service["Outside"])]
    lines += ["", *align_columns([("SERVICE", "OUTSIDE", "HOST", "STATE"), *vips])] if vips else []
    lines += ["", *duplicate_service_warnings(services)] if any(service["Conflicts"] for service in services) else []
    lines += ["", *warnings] if (warnings := publish_warnings(services)) else []
    return "\n".join([*lines, ""])


def service_add_command(service: ServiceReport) -> str:
    """Return the command that defines a service as it is. `weave service add` resets every option that is omitted."""
    argv = ["weave", "service", "add", service["Name"], *service["Ports"]]
    argv += [] if "To" in service else ["--of", service["Of"]]
    argv += ["--check", service["Check"], *non_default_service_options(service)]
    vips = service["Outside"]
    for option, values in (
        ("--external-ip", [vip["Address"] for vip in vips]),
        ("--prefer-host", [host for vip in vips for host in vip.get("PreferredHosts", ())]),
        ("--exclude-host", [host for vip in vips for host in vip.get("ExcludedHosts", ())]),
    ):
        argv += [arg for value in dict.fromkeys(values) for arg in (option, value)]
    return shlex.join(argv)


def non_default_service_options(service: ServiceReport) -> list[str]:
    """Return the arguments of `weave service add` for the settings that have no column in `weave service ls`."""
    texts = {
        "--to": ",".join(service.get("To", ())),
        "--via": ",".join(service.get("Via", ())),
        "--site": service.get("Site", ""),
        "--site-network": service.get("SiteNetwork", ""),
        "--publish": ",".join(service.get("Publish", ())),
    }
    values = (
        ("host", service["CheckHost"], ""),
        ("interval", service["CheckIntervalSeconds"], CHECK_INTERVAL_S),
        ("timeout", service["CheckTimeoutSeconds"], CHECK_TIMEOUT_S),
    )
    return [
        *(arg for option, text in texts.items() if text for arg in (option, text)),
        *(arg for subnet in service.get("ViaSubnets", ()) for arg in ("--address", f"net:{subnet}")),
        *(option for option, is_set in (("--sticky", service["Sticky"]), ("--near", service["Near"])) if is_set),
        *(arg for name, value, default in values if value != default for arg in (f"--check-{name}", str(value))),
    ]


def duplicate_service_warnings(services: Sequence[ServiceReport]) -> list[str]:
    """Return a warning for each service that was created on both sides of a network partition."""
    return [
        f"the service {service['Name']} was created twice during a network partition: {service['Addresses'][0]} "
        f"works, {', '.join(service['Conflicts'])} does not; to keep {service['Addresses'][0]}, run "
        f"`{service_add_command(service)}`"
        for service in services
        if service["Conflicts"]
    ]


def publish_warnings(services: Iterable[ServiceReport]) -> list[str]:
    """Return a warning for each host that does not publish all ports of a service."""
    warnings = []
    for service in services:
        for row in service.get("Published", ()):
            name, host = service["Name"], row["Host"]
            if row["State"] == "unreachable":
                warnings.append(f"{host} is unreachable, so it does not publish the service {name}")
            elif row["State"] == "pending":
                warnings.append(f"{host} has not confirmed the ports of the service {name}; run `weave status` there")
            warnings += (
                f"{host} does not publish port {taken['Port']} of the service {name}: {taken['User']} has the port"
                for taken in row["Conflicts"]
            )
    return warnings


def _service_row(service: ServiceReport) -> tuple[str, ...]:
    options = [word for word, is_set in (("sticky", service["Sticky"]), ("near", service["Near"])) if is_set]
    for option, hosts in (("via", service.get("Via", ())), ("publish", service.get("Publish", ()))):
        options += [f"{option}={host}" for host in hosts]
    up, total = count_backends(service)
    return (
        service["Name"],
        ",".join(service["Addresses"]),
        ",".join(service["Ports"]),
        describe_backends(service),
        service["Check"],
        ",".join(options) or "-",
        f"{up} of {total}",
    )


def _format_backend_state(backend: BackendReport, *, has_external_ip: bool) -> str:
    state = f"{backend['State']}: {backend['Reason']}" if backend["Reason"] else backend["State"]
    return f"{state} (sees no client addresses)" if has_external_ip and not backend["SeesClients"] else state
