"""Configurations of other networks, and what each of their plugins gets."""

import json
from collections.abc import Mapping

import pytest

from weave.cni.chain import MAX_CONFIGURATION_BYTES, build_plugin_stdin, read_plugin_chain
from weave.cni.errors import CniError
from weave.cni.extra import read_secondary_interface
from weave.cni.reading import JsonFields, decode_cni_config

MACVLAN = {"type": "macvlan", "master": "eth0", "capabilities": {"ips": True}}
TUNING = {"type": "tuning", "capabilities": {"mac": True, "ips": False}}


def inputs(
    configuration: Mapping[str, object], capabilities: Mapping[str, object], args: Mapping[str, object]
) -> list[dict[str, object]]:
    chain = read_plugin_chain(JsonFields(configuration), "fallback")
    return [json.loads(build_plugin_stdin(chain, plugin, capabilities, args, None)) for plugin in chain.plugins]


def test_each_plugin_gets_the_name_and_what_it_declares() -> None:
    listed = {"cniVersion": "1.0.0", "name": "lan", "plugins": [MACVLAN, TUNING]}
    first, second = inputs(listed, {"ips": ["192.0.2.5/24"], "mac": "02:00:00:00:00:01"}, {})
    assert (first["name"], first["cniVersion"], first["master"]) == ("lan", "1.0.0", "eth0")
    assert first["runtimeConfig"] == {"ips": ["192.0.2.5/24"]}
    assert second["runtimeConfig"] == {"mac": "02:00:00:00:00:01"}
    assert "prevResult" not in first


def test_a_single_plugin_may_lack_name_and_version() -> None:
    [only] = inputs(MACVLAN, {}, {})
    assert only == {**MACVLAN, "name": "fallback"}


def test_what_no_plugin_declares_is_passed_as_an_argument() -> None:
    before = {**MACVLAN, "args": {"cni": {"kept": 1}, "other": 2}}
    [only] = inputs(before, {"ips": ["192.0.2.5"], "mac": "02:00:00:00:00:01", "bandwidth": {}}, {"vlan": 7})
    assert only["args"] == {"cni": {"kept": 1, "vlan": 7, "mac": "02:00:00:00:00:01"}, "other": 2}


def test_the_result_of_the_plugin_before_is_passed_on() -> None:
    chain = read_plugin_chain(JsonFields({"name": "lan", **TUNING}))
    given = json.loads(build_plugin_stdin(chain, TUNING, {}, {}, {"ips": []}))
    assert given["prevResult"] == {"ips": []}


@pytest.mark.parametrize(
    ("configuration", "word"),
    [
        ({}, "type is missing"),
        ({"type": "../macvlan"}, "without a path"),
        ({"plugins": []}, "is empty"),
        ({"plugins": [{"type": "macvlan"}, {"typ": "tuning"}]}, r"plugins\[1\].type is missing"),
        ({"plugins": {"type": "macvlan"}}, "plugins should be a list"),
        ({"type": "x", "name": "a b"}, "network name"),
        ({"type": "x", "cniVersion": "9"}, "not supported"),
        ({"type": "x", "capabilities": []}, "capabilities"),
        ({"type": "x", "long": "x" * MAX_CONFIGURATION_BYTES}, "exceeds the limit"),
    ],
)
def test_an_invalid_configuration_is_refused_by_its_key(configuration: Mapping[str, object], word: str) -> None:
    with pytest.raises(CniError, match=word):
        read_plugin_chain(JsonFields(configuration), "lan")


def test_an_extra_interface_survives_its_description() -> None:
    extra = read_secondary_interface(
        JsonFields(
            {
                "interface": "net1",
                "network": "shop/cameras",
                "configuration": {"cniVersion": "1.0.0", **MACVLAN, "name": "lan", "disableCheck": True},
                "capabilities": {"ips": ["192.0.2.5"]},
                "args": {"a": 1},
                "gateways": ["192.0.2.1", "2001:db8::1"],
            }
        )
    )
    again = read_secondary_interface(decode_cni_config(json.dumps(extra.to_json).encode()))
    assert again == extra
    assert again.to_json == extra.to_json
    assert not again.plugin_chain.allows_cni_check


@pytest.mark.parametrize(
    ("changes", "word"),
    [
        ({"interface": "much-too-long-name"}, "1 to 15 characters"),
        ({"interface": ""}, "1 to 15 characters"),
        ({"interface": "lo"}, "reserved for the loopback interface"),
        ({"gateways": ["here"]}, "gateway"),
        ({"gateways": ["192.0.2.1", "192.0.2.2"]}, "one default gateway"),
    ],
)
def test_an_impossible_interface_is_refused(changes: Mapping[str, object], word: str) -> None:
    with pytest.raises(CniError, match=word):
        read_secondary_interface(
            JsonFields({"interface": "net1", "configuration": {"name": "lan", **MACVLAN}, **changes})
        )
