"""What `weave provision` and install.sh announce before they restart a router of 3.1."""

import json

import pytest

from weave.cli.host.upgrade_effects import list_upgrade_effects

SITE = {"traefik.enable": "true", "traefik.http.routers.photos.rule": "Host(`photos.test`)"}
RANGES = "traefik.http.middlewares.lan.ipallowlist.sourcerange"


def list_effects(labels: dict[str, str], proxy_type: str = "traefik", policies: tuple = ()) -> list[str]:
    finding = {"Sites": ["photos.test"], "Finding": {"Code": "site-middlewares-ignored"}}
    outputs = {
        "docker ps": [{"Id": "1", "Name": "/web", "Config": {"Labels": labels}}],
        "podman ps": [],
        "weave policy": policies,
        "weave sites": {"Proxies": [{"Type": proxy_type}], "Findings": [finding]},
    }
    return list(list_upgrade_effects(lambda script: next(json.dumps(outputs[key]) for key in outputs if key in script)))


@pytest.mark.parametrize(
    ("labels", "expected"),
    [
        ({"weave.alow": "a"}, "web will be closed from its next start; correct its label 'weave.alow' to weave.allow"),
        ({"weave.allow": "a"}, "web will get no broadcast"),
        (SITE | {"traefik.http.routers.photo.middlewares": "login"}, "the sites of web will answer 404"),
        (SITE | {RANGES: "10.0.0.0/8, 172.16.0.0/12"}, "will not admit Docker's gateway"),
    ],
)
def test_an_affected_container_is_listed(labels: dict[str, str], expected: str) -> None:
    [effect] = list_effects(labels)
    assert expected in effect


def test_a_site_with_a_login_is_listed_only_behind_caddy() -> None:
    assert list_effects(SITE | {RANGES: "192.168.1.0/24", "weave.role": "web"}) == []
    assert "Caddy will omit photos.test" in list_effects({"weave.site": "photos.test"}, "caddy")[0]


def test_a_policy_is_listed_unless_a_label_defines_it() -> None:
    rows = [("shop/db", "NetworkPolicy", "file"), ("shop/label:db", "NetworkPolicy", "label"), ("a", "Namespace", "")]
    policies = tuple({"name": name, "kind": kind, "source": source} for name, kind, source in rows)
    [effect] = list_effects({}, policies=policies)
    assert "the policy shop/db restricts ingress, its containers will get no broadcast" in effect


def test_a_runtime_that_does_not_answer_is_named() -> None:
    [effect] = list_upgrade_effects(lambda script: None if "docker" in script else "[]")
    assert "cannot list the containers of docker" in effect
