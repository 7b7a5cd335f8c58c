"""`weave.site` needs no `traefik.enable` beside middlewares that admit every request, and beside no others."""

import pytest

from weave.traffic.sites.traefik.access_control import may_restrict_clients

GZIP = {"middlewares.gzip.compress": "true"}


def with_router(middlewares: str, definitions: dict[str, str]) -> dict[str, str]:
    labels = {"routers.shop.middlewares": middlewares, **definitions}
    return {f"traefik.http.{key}": value for key, value in labels.items()}


@pytest.mark.parametrize(
    ("middlewares", "definitions"),
    [
        ("gzip", GZIP),
        ("", GZIP),
        ("gzip@docker, https", GZIP | {"middlewares.https.redirectScheme.scheme": "https"}),
        ("www", {"middlewares.www.redirectregex.regex": "^https://www\\.(.*)"}),
        ("hsts", {"middlewares.hsts.headers.stsSeconds": "31536000"}),
        ("api", {"middlewares.api.stripprefix.prefixes": "/api"}),
        ("all", GZIP | {"middlewares.all.chain.middlewares": "gzip"}),
    ],
)
def test_a_middleware_that_admits_every_request_is_no_restriction(
    middlewares: str, definitions: dict[str, str]
) -> None:
    assert not may_restrict_clients(with_router(middlewares, definitions))


@pytest.mark.parametrize(
    ("middlewares", "definitions"),
    [
        ("gzip", {}),
        ("gzip@file", GZIP),
        ("gzip,login", GZIP),
        ("gzip,login", GZIP | {"middlewares.login.basicauth.users": "a:hash"}),
        ("gzip", GZIP | {"middlewares.unused.forwardauth.address": "http://login"}),
        ("gzip", GZIP | {"middlewares.GZIP.basicauth.users": ""}),
        ("gzip", GZIP | {"routers.shop.middlewares[1]": "login@file"}),
        ("all", GZIP | {"middlewares.all.chain.middlewares": "gzip,login@file"}),
        ("hosts", {"middlewares.hosts.headers.allowedHosts": "shop.example.com"}),
        ("size", {"middlewares.size.buffering.maxRequestBodyBytes": "1000"}),
        ("rate", {"middlewares.rate.ratelimit.average": "10"}),
        ("geo", {"middlewares.geo.plugin.compress.countries": "NL"}),
        ("new", {"middlewares.new.compressor.level": "9"}),
    ],
)
def test_any_other_or_unknown_middleware_is_a_restriction(middlewares: str, definitions: dict[str, str]) -> None:
    assert may_restrict_clients(with_router(middlewares, definitions))


def test_a_tcp_router_does_not_use_an_http_middleware() -> None:
    assert may_restrict_clients(with_router("gzip", GZIP) | {"traefik.tcp.routers.db.middlewares": "gzip"})
