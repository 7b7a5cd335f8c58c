"""What another router publishes about sites, and any text as labels. Allowed: a table that can be rendered."""

import json
from contextlib import suppress
from dataclasses import replace

from weave.api.traffic.sites import ProxyType
from weave.controllers.lww import VersionedValue
from weave.model.addresses import parse_ip_interface
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.traffic.sites.gossip import CONTAINERS, SETTINGS, SettingKind, SiteContainer
from weave.traffic.sites.proxies.documents import render_caddyfile, render_traefik
from weave.traffic.sites.routing.table import build_table
from weave.traffic.sites.state import Member, ServingHosts, SiteSettings
from weave.traffic.sites.status.report import list_sites
from weave.wire import WireError

PEER = PeerName("02:00:00:00:00:01")
ADDRESS = parse_ip_interface("10.32.0.2/12")
LABELS = b"""traefik.enable=true
weave.site=a.example.com 80
traefik.http.routers.a.rule=Host(`b.example.com`) || !PathPrefix("/x")
traefik.http.routers.a.middlewares=b@docker,c
traefik.http.routers.a.tls.domains[0].main=example.com
traefik.http.middlewares.b.chain.middlewares=c
traefik.http.middlewares.c.plugin.x.list[0].a=1
traefik.http.middlewares.d.retry.initialinterval=1m30s
traefik.tcp.routers.a.rule=HostSNI(`c.example.com`)
traefik.udp.routers.a.entrypoints=dns"""
CONTAINER = SiteContainer("c0ffee", "web-1", "shop", "web", addresses=((ADDRESS, "proxy"),), lowest_port=80)


def target(data: bytes) -> None:
    with suppress(WireError, UnicodeDecodeError):
        SETTINGS.decode_key(data)
    for kind in SettingKind:
        with suppress(WireError):
            arguments = SETTINGS.decode((kind, "name"), data).value
            SiteSettings.from_entries({} if arguments is None else {(kind, "name"): arguments})
    lines = [line.partition("=") for line in data.decode(errors="replace").split("\n")]
    container = replace(CONTAINER, labels=tuple((key, value) for key, _, value in lines))
    with suppress(WireError):
        container = CONTAINERS.decode("c0ffee", data)
    members = [Member.parse(PEER, entry) for entry in (container, replace(container, container_id="beef", project="b"))]
    settings = SiteSettings(proxies={"shop/web": ProxyType.TRAEFIK})
    table = build_table(members, settings, ServingHosts(frozenset({PEER})), NetworkMap())
    json.loads(render_traefik(table, members[0].memberships).body)
    render_caddyfile(table, members[0].memberships, ProxyType.CADDY)
    list_sites(table, settings, {})


SEEDS: list[bytes] = [
    LABELS,
    CONTAINERS.encode(replace(CONTAINER, labels=(("weave.site", "a.example.com"),))),
    SETTINGS.encode(VersionedValue(1, ("192.168.1.0/24",))),
    b"proxy edge/traefik",
]
