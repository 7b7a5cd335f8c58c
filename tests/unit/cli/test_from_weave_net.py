"""`weave from-weave-net` translates a DaemonSet of Weave Net."""

import json

import pytest
import yaml
from click.testing import CliRunner

from weave.cli.migration.command import from_weave_net
from weave.errors import LocalError


def daemonset(**variables):
    env = [
        {"name": name, "value" if isinstance(value, str) else "valueFrom": value} for name, value in variables.items()
    ]
    containers = [{"name": "weave", "command": ["/home/weave/launch.sh"], "env": env}, {"name": "weave-npc"}]
    return {"kind": "DaemonSet", "spec": {"template": {"spec": {"containers": containers}}}}


def translate(*objects):
    return CliRunner().invoke(from_weave_net, ["-"], json.dumps({"items": objects}), catch_exceptions=False).output


def test_range_secret_mtu_and_trusted_subnets_are_translated():
    output = translate(
        daemonset(
            IPALLOC_RANGE="10.200.0.0/16",
            WEAVE_PASSWORD={"secretKeyRef": {"name": "mesh", "key": "pass.txt"}},
            WEAVE_MTU="1300",
            EXTRA_ARGS="--no-fastdp --trusted-subnets 192.0.2.0/24,198.51.100.0/24",
        )
    )
    assert yaml.safe_load(output) == {
        "podCIDRs": ["10.200.0.0/16"],
        "encryption": {"existingSecret": "weave-password"},
        "options": {"WEAVE_MTU": "1300", "TRUSTED_SUBNETS": "192.0.2.0/24,198.51.100.0/24"},
        "extraArgs": ["--no-vxlan"],
    }
    assert r"get secret mesh -o 'jsonpath={.data.pass\.txt}'" in output
    assert "--from-literal=IPALLOC_RANGE=10.200.0.0/16" in output


@pytest.mark.parametrize(
    "variables",
    [{"WEAVE_PASSWORD": "s3cret"}, {"EXTRA_ARGS": "--password=s3cret"}, {"EXTRA_ARGS": "-password -s3cret"}],
)
def test_a_literal_password_keeps_encryption_on_and_is_not_printed(variables):
    output = translate(daemonset(**variables))
    assert "encryption" in yaml.safe_load(output)
    assert "s3cret" not in output


def test_settings_without_an_equivalent_are_listed_as_comments():
    output = translate(daemonset(KUBE_PEERS="a", WEAVE_METRICS_ADDR=":6782", EXTRA_ARGS="--awsvpc", **{"A\nb": "c"}))
    assert yaml.safe_load(output) == {"podCIDRs": ["10.32.0.0/12"]}
    assert all(f"#   {name}: " in output for name in ("KUBE_PEERS", "WEAVE_METRICS_ADDR", "--awsvpc"))


@pytest.mark.parametrize(
    ("spec", "expected"),
    [
        ({"ingress": [{"ports": [{"port": "http"}]}]}, "shop/db begins to block: "),
        ({"ingress": [{"from": [{"ipBlock": {"cidr": "::/0"}}]}]}, "IPv6"),
        ({"ingress": [{"ports": [{"port": 80, "endPort": 90}]}]}, "begins to allow"),
        ({"policyTypes": ["Egress"]}, "own node"),
        ({"policyTypes": ["Ingress", "Egress"], "egress": [{}], "ingress": [{"ports": [{"port": 80}]}]}, "none"),
    ],
)
def test_policies_whose_effect_changes_are_listed(spec, expected):
    policy = {"kind": "NetworkPolicy", "metadata": {"namespace": "shop", "name": "db"}, "spec": spec}
    assert expected in translate(daemonset(), policy).splitlines()[-1]


@pytest.mark.parametrize(
    "objects",
    [[], [7], [daemonset()] * 2, [daemonset(IPALLOC_RANGE={"configMapKeyRef": {}})], [daemonset(EXTRA_ARGS="$(A)")]],
)
def test_unknown_settings_are_not_guessed(objects):
    with pytest.raises(LocalError):
        translate(*objects)
