"""Derive the routers, services and middlewares of one container, with the defaults of Traefik's Docker provider.

The label `weave.site` yields one more router and service. Their name has a colon, so no other label can define them.
"""

import re
from collections.abc import Callable, Iterator, Mapping
from dataclasses import dataclass, field, replace
from typing import NamedTuple

from weave.api.traffic.sites import ENABLE_LABEL, SITE_LABEL, is_traefik_enabled, normalise_host_name
from weave.model.go_booleans import FALSE, TRUE
from weave.traffic.sites.gossip import SiteContainer
from weave.traffic.sites.traefik.access_control import find_login_typo, may_restrict_clients
from weave.traffic.sites.traefik.labels import LabelError, Options, parse_labels
from weave.traffic.sites.traefik.rules import Rule, RuleError, guess_host_names, parse_rule

ROUTERS = "routers"
SERVICES = "services"
MIDDLEWARES = "middlewares"
SITE_PREFIX = "site:"
HARMLESS_INTERNAL_SERVICE = "noop@internal"
_REFERENCES: Mapping[str, tuple[tuple[str, ...], ...]] = {
    ROUTERS: (("service",), (MIDDLEWARES,)),
    SERVICES: ((MIDDLEWARES,),),
    MIDDLEWARES: (("chain", MIDDLEWARES), ("errors", "service")),
}
"""The options that refer to another object, for each kind of object."""
_SCHEME = re.compile(r"[a-zA-Z][a-zA-Z0-9]{0,15}")
_ENTRY_POINT = re.compile(r"[\w.-]{1,63}", re.ASCII)
_MIDDLEWARES_LABEL = re.compile(r"(traefik\.http\.routers\.[^.]+)\.middlewares(\[\d+\])?")
_HTTP_RULE_LABEL = re.compile(r"traefik\.http\.routers\.([^.]+)\.rule", re.IGNORECASE)


class ObjectName(NamedTuple):
    """Identifies a router, a service, a middleware or a TLS store."""

    protocol: str
    kind: str
    name: str

    @property
    def label(self) -> str:
        """Return the common prefix of the object's labels."""
        return f"traefik.{self.protocol}.{self.kind}.{self.name}"

    def __str__(self) -> str:
        return f"{self.protocol.upper()} {self.kind.removesuffix('s')} {self.name}"


@dataclass(frozen=True, slots=True)
class Server:
    """What a container contributes to a service."""

    port: int
    """0 if `options` has a URL."""
    scheme: str = "http"
    options: Mapping[str, str] = field(default_factory=dict)


@dataclass(frozen=True, slots=True)
class ProxyObject:
    """A router with its rule, a service with its server, a middleware, or a TLS store."""

    name: ObjectName
    options: Options
    rule: Rule = field(default_factory=Rule)
    server: Server | None = None
    has_default_service: bool = False
    """The labels of this router name no service, so it has the container's only service."""

    @property
    def is_from_site_label(self) -> bool:
        """Return whether the object comes from the label `weave.site`, and so also applies to Caddy."""
        return self.name.name.startswith(SITE_PREFIX)

    @property
    def priority(self) -> int:
        """Return the priority of a router. The default is the rule's length."""
        return int(self.options.get("priority", 0)) or len(self.options.get("rule", "").encode())

    @property
    def has_tls_options(self) -> bool:
        """Return whether a router has TLS options, such as mTLS. Traefik drops them unless a name's routers agree."""
        tls = self.options.get("tls")
        return isinstance(tls, dict) and bool(tls.get("options"))

    @property
    def tls_options(self) -> str:
        """Return the name of a router's TLS options."""
        return str(self.options["tls"]["options"]) if self.has_tls_options else "default"

    @property
    def is_http_router(self) -> bool:
        """Return whether the object is a router for HTTP."""
        return (self.name.protocol, self.name.kind) == ("http", ROUTERS)

    def references(self) -> list[ObjectName]:
        """Return the services and middlewares that this object uses. Those of other providers have an `@`."""
        names: list[ObjectName] = []

        def record(name: ObjectName) -> str:
            names.append(name)
            return name.name

        self.with_references(record)
        return names

    def with_references(self, rename: Callable[[ObjectName], str]) -> ProxyObject:
        """Return a copy in which `rename` has replaced each reference."""
        options = self.options
        for path in _REFERENCES.get(self.name.kind, ()):
            options = _rename_references(options, path, self.name.protocol, rename)
        return replace(self, options=options)

    def with_names(self, names: Mapping[ObjectName, str]) -> ProxyObject:
        """Return a copy with these new names for the object and for its references."""
        if not names:
            return self
        renamed = replace(self, name=self.name._replace(name=names.get(self.name, self.name.name)))
        return renamed.with_references(lambda reference: names.get(reference, reference.name))

    def privilege(self) -> str:
        """Return why the object needs the operator's permission; empty if it needs none."""
        if any("@internal" in name.name and name.name != HARMLESS_INTERNAL_SERVICE for name in self.references()):
            return "uses an @internal service"
        if self.server is not None and not self.server.port:
            return "has a server URL"
        if self.name.protocol == "tls":
            return "applies to all sites"
        can_exclude_host_names = self.name.protocol == "http" and self.options.get("rulesyntax", "v3") == "v3"
        if self.name.kind == ROUTERS and not self.rule.is_confined and not can_exclude_host_names:
            return "could receive the traffic of other projects"
        return ""


def derive_objects(container: SiteContainer) -> list[ProxyObject]:
    """Return a container's objects; raise `LabelError` if a label is invalid."""
    labels = dict(container.labels)
    enable = labels.get(ENABLE_LABEL, "false")
    if enable not in TRUE | FALSE or lacks_enable_label(labels):
        raise LabelError(ENABLE_LABEL, "must be true or false")
    objects = list(_derive_traefik_objects(container)) if enable in TRUE else []
    if SITE_LABEL in labels:
        if enable in TRUE:
            _reject_bypassed_middlewares(labels)
        objects += _derive_site_objects(labels[SITE_LABEL], container)
    if enable in TRUE and (typo := find_login_typo(labels)):
        raise LabelError(*typo)
    return objects


def lacks_enable_label(labels: Mapping[str, str]) -> bool:
    """Return whether `weave.site` would bypass a login or an allow list, only because `traefik.enable` is not set."""
    if SITE_LABEL not in labels or ENABLE_LABEL in labels:
        return False
    return may_restrict_clients(labels)


def _reject_bypassed_middlewares(labels: Mapping[str, str]) -> None:
    """Raise `LabelError` for a router that is probably meant as the login of `weave.site`, but has no rule."""
    keys = {key.lower() for key, value in labels.items() if value}
    for key in sorted(keys):
        if (match := _MIDDLEWARES_LABEL.fullmatch(key)) and f"{match[1]}.rule" not in keys:
            raise LabelError(f"{match[1]}.rule", f"is required, because {SITE_LABEL} would bypass the middlewares")


def guess_container_host_names(container: SiteContainer) -> frozenset[str]:
    """Return the host names in the labels of a container that is not served, for display."""
    site = normalise_host_name(dict(container.labels).get(SITE_LABEL, "").strip().partition(" ")[0])
    return frozenset({site} - {""}) | guess_router_host_names(container)


def guess_router_host_names(container: SiteContainer) -> frozenset[str]:
    """Return the host names in the Traefik rules of a container whose labels may be invalid."""
    rules = [value for key, value in container.labels if key.lower().endswith(".rule")]
    return frozenset[str]().union(*map(guess_host_names, rules))


def guess_http_routers(container: SiteContainer) -> Iterator[ProxyObject]:
    """Yield the rules and priorities in a container's invalid labels. An invalid rule matches all paths."""
    labels = {key.lower(): value for key, value in container.labels}
    for key, text in container.labels if is_traefik_enabled(labels) else ():
        if match := _HTTP_RULE_LABEL.fullmatch(key):
            name = ObjectName("http", ROUTERS, match[1])
            priority = labels.get(f"{name.label.lower()}.priority", "")
            options = {"rule": text, "priority": priority if re.fullmatch("-?[0-9]{1,19}", priority) else "0"}
            try:
                rule = parse_rule(text)
            except RuleError:
                rule = Rule(guess_host_names(text), is_confined=True)
            yield ProxyObject(name, options, rule)


def _derive_site_objects(text: str, container: SiteContainer) -> list[ProxyObject]:
    first, *ports = text.split() or [""]
    host_name = normalise_host_name(first)
    if not host_name or len(ports) > 1:
        raise LabelError(SITE_LABEL, "must be a host name and a port, as in `photos.example.com 8080`")
    name = SITE_PREFIX + host_name
    server = Server(_choose_port("".join(ports), container, SITE_LABEL))
    router = {"rule": f"Host(`{host_name}`)", "service": name}
    rule = Rule(frozenset({host_name}), is_confined=True)
    return [
        ProxyObject(ObjectName("http", SERVICES, name), {}, server=server),
        ProxyObject(ObjectName("http", ROUTERS, name), router, rule, has_default_service=True),
    ]


def _derive_traefik_objects(container: SiteContainer) -> Iterator[ProxyObject]:
    config = parse_labels(container.labels)
    own_name = f"{container.service}_{container.project}" if container.service else container.name
    default_name = "-".join(re.findall("[A-Za-z0-9]+", own_name)) or container.container_id
    routed = {protocol for protocol in ("tcp", "udp") if config.get(protocol, {}).keys() & {ROUTERS, SERVICES}}
    if "http" in config or not routed:
        routed.add("http")
        http = config.setdefault("http", {})
        if ROUTERS not in http and len(http.get(SERVICES, ())) <= 1:
            http[ROUTERS] = {default_name: {}}
    for protocol, sections in config.items():
        if protocol in routed:
            sections.setdefault(SERVICES, {default_name: {}})
        for kind, members in sections.items():
            for name, options in members.items():
                derived = ProxyObject(ObjectName(protocol, kind, name), options).with_references(_without_provider)
                if kind == SERVICES:
                    derived = _complete_service(derived, container)
                elif kind == ROUTERS:
                    derived = _complete_router(derived, list(sections[SERVICES]), default_name)
                elif kind == MIDDLEWARES:
                    _reject_login_without_users(derived)
                yield derived


def _without_provider(reference: ObjectName) -> str:
    name, _, provider = reference.name.partition("@")
    return name if provider in ("docker", "http") else reference.name


def _reject_login_without_users(middleware: ProxyObject) -> None:
    """Raise `LabelError` for an empty `basicauth`. Traefik 3.7 panics, and applies no update until it is restarted."""
    login = middleware.options.get("basicauth")
    if login is not None and not any(login.get("users", ())) and not login.get("usersfile"):
        raise LabelError(f"{middleware.name.label}.basicauth.users", "must list a user; check its variables")


def _complete_service(service: ProxyObject, container: SiteContainer) -> ProxyObject:
    """Separate the server from the options that all replicas share."""
    balancer = dict(service.options.get("loadbalancer", {}))
    options = dict(balancer.pop("server", {}))
    port, scheme = options.pop("port", ""), options.pop("scheme", "")
    label = f"{service.name.label}.loadbalancer.server"
    if options.get("url") and (port or scheme):
        raise LabelError(f"{label}.url", "cannot be combined with a port or a scheme")
    if scheme and not _SCHEME.fullmatch(scheme):
        raise LabelError(f"{label}.scheme", "must be a scheme, such as https")
    number = 0 if options.get("url") else _choose_port(port, container, f"{label}.port")
    shared = {**service.options, "loadbalancer": balancer}
    return replace(service, options=shared, server=Server(number, scheme or "http", options))


def _choose_port(text: str, container: SiteContainer, label: str) -> int:
    if not text and not container.lowest_port:
        raise LabelError(label, "must specify a port, because the container exposes none")
    if text and not (re.fullmatch("[0-9]{1,5}", text) and 0 < int(text) < 1 << 16):
        raise LabelError(label, "must have a port from 1 to 65535")
    return int(text) if text else container.lowest_port


def _complete_router(router: ProxyObject, services: list[str], default_name: str) -> ProxyObject:
    options = dict(router.options)
    if not options.get("service"):
        if len(services) > 1:
            raise LabelError(f"{router.name.label}.service", "is required, because the container has several services")
        options["service"] = services[0]
        router = replace(router, has_default_service=True)
    if router.name.protocol == "udp":  # a UDP entry point has only one router, so it is owned like a host name
        if not all(map(_ENTRY_POINT.fullmatch, options.get("entrypoints", ()))):
            raise LabelError(f"{router.name.label}.entrypoints", "must list the names of entry points")
        names = frozenset(f"udp/{entry_point}" for entry_point in options.get("entrypoints", ()))
        return replace(router, options=options, rule=Rule(names, is_confined=bool(names)))
    if router.name.protocol == "http" and not options.get("rule"):
        options["rule"] = f"Host(`{default_name}`)"
    try:
        return replace(router, options=options, rule=parse_rule(options.get("rule", "")))
    except RuleError as exc:
        raise LabelError(f"{router.name.label}.rule", "must be a valid rule, with its values in backticks") from exc


def _rename_references(
    options: Options, path: tuple[str, ...], protocol: str, rename: Callable[[ObjectName], str]
) -> Options:
    key, value = path[0], options.get(path[0])
    if not value:
        return options
    if len(path) > 1:
        return {**options, key: _rename_references(value, path[1:], protocol, rename)}
    if key == MIDDLEWARES:
        return {**options, key: [rename(ObjectName(protocol, MIDDLEWARES, name)) for name in value]}
    return {**options, key: rename(ObjectName(protocol, SERVICES, value))}
