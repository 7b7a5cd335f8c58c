"""Containers with labels, and what a proxy in the network `proxy` gets for them."""

import json
from collections.abc import Mapping
from dataclasses import replace
from ipaddress import ip_interface, ip_network
from typing import Any

from weave.api.traffic.sites import ProxyType
from weave.model.names import PeerName
from weave.model.networks import NetworkMap
from weave.traffic.sites.gossip import SiteContainer
from weave.traffic.sites.proxies.documents import render_traefik
from weave.traffic.sites.proxies.revisions import REVISION_NAME, Document
from weave.traffic.sites.routing.table import SiteTable, build_table
from weave.traffic.sites.state import Member, ServingHosts, SiteSettings

ME = PeerName("02:00:00:00:00:01")
OTHER = PeerName("02:00:00:00:00:02")
MEMBERSHIPS = frozenset({(ip_network("10.32.0.0/12"), "proxy")})
NETWORKS = NetworkMap({ip_network("10.40.1.0/24"): "shop_front"})
SETTINGS = SiteSettings(proxies={"edge/traefik": ProxyType.TRAEFIK})


def member(number: int, project: str, labels: Mapping[str, str], peer: PeerName = ME, **fields: Any) -> Member:
    """Return the container `PROJECT-NUMBER` at 10.32.0.NUMBER. Keys omit `traefik.`; a lower number is older."""
    pairs = [(key if key == "weave.site" else f"traefik.{key}", value) for key, value in labels.items()]
    container = SiteContainer(
        f"id{number}",
        f"{project}-{number}",
        project,
        "traefik" if project == "edge" else "web",
        created_at=number,
        addresses=((ip_interface(f"10.32.0.{number}/12"), "proxy"),),
        lowest_port=80,
        labels=tuple(pairs if "weave.site" in labels or not labels else [("traefik.enable", "true"), *pairs]),
    )
    return Member.parse(peer, replace(container, **fields))


def table_of(*members: Member, **settings: Any) -> SiteTable:
    return build_table(
        members, replace(SETTINGS, **settings), ServingHosts(frozenset({ME}), frozenset({OTHER})), NETWORKS
    )


def parse_document(document: Document) -> Any:
    """Return the configuration in a document, without the objects that confirm its revision."""
    config = json.loads(document.body)
    for objects in config.get("http", {}).values():
        for name in [name for name in objects if name.startswith(REVISION_NAME)]:
            del objects[name]
    return config


def config_of(table: SiteTable) -> Any:
    return parse_document(render_traefik(table, MEMBERSHIPS))


def urls_of(table: SiteTable, service: str) -> list[str]:
    return [row["url"] for row in config_of(table)["http"]["services"][service]["loadbalancer"].get("servers", ())]


def codes_of(table: SiteTable) -> list[str]:
    return [problem.finding.code for problem in table.problems]
