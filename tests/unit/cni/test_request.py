"""Requests survive a round trip, and missing or malformed fields are reported with the right code."""

import json
from typing import Any

import pytest
from hypothesis import given
from hypothesis import strategies as st

from tests.cni_requests import CONTAINERD_BANDWIDTH, encode_request
from tests.unit.cni.calls import ENVIRONMENT, call
from weave.cni.errors import CniError
from weave.cni.netconf import BandwidthConf, RateLimitConf, read_cni_version
from weave.cni.request import CniCommand, RawCniRequest, decode_request, parse_cni_call
from weave.errors import LocalError

MAX_INPUT = 1024 * 1024
"""As in the executables."""


def refused(conf: Any = None, **changes: str | None) -> CniError:
    with pytest.raises(CniError) as refusal:
        call(conf, **changes)
    return refusal.value


def test_the_bandwidth_annotation_of_a_pod_is_read_as_containerd_sends_it() -> None:
    conf = call({"runtimeConfig": {"bandwidth": CONTAINERD_BANDWIDTH}}).conf
    assert conf.bandwidth == BandwidthConf(ingress=RateLimitConf(rate_bps=1_000_000, burst_bits=1 << 20))


@pytest.mark.parametrize("command", ["ADD", "DEL"])
def test_keys_are_case_insensitive(command: str) -> None:
    conf = call(b'{"CNIVersion": "1.0.0", "Name": "pods", "IPAM": {"Type": "dhcp"}}', CNI_COMMAND=command).conf
    assert (conf.cni_version, conf.name, conf.ipam.type) == ("1.0.0", "pods", "dhcp")


def test_the_last_spelling_of_a_key_applies() -> None:
    conf = call({"mtu": 1300, "MTU": 1400, "Mtu": None, "ipam": {"Subnet": "10.32.1.0/24"}}).conf
    assert (conf.mtu, len(conf.ipam.subnets), conf.ipam.ignored_keys) == (1400, 1, ())


def test_the_network_names_in_aliases_are_case_sensitive() -> None:
    assert call({"runtimeConfig": {"aliases": {"pods": ["web"], "Pods": ["db"]}}}).conf.aliases == ("web",)


def test_a_whole_request_is_understood() -> None:
    read = call(CNI_ARGS="IgnoreUnknown=1;K8S_POD_NAME=web-0;odd;X=a=b")
    assert (read.command, read.container, read.interface, read.netns) == (
        CniCommand.ADD,
        "c0ffee",
        "eth0",
        "/run/netns/a",
    )
    assert read.cni_args == {"IgnoreUnknown": "1", "K8S_POD_NAME": "web-0", "X": "a=b"}
    assert read.cni_path == ("/opt/cni/bin", "/usr/lib/cni")
    assert read.conf.name == "pods"


NAMES = st.from_regex(r"CNI_[A-Z]{1,8}", fullmatch=True)
VALUES = st.text(st.characters(exclude_characters="\0", exclude_categories=["Cs"]), max_size=20)


@pytest.mark.slow
@given(st.dictionaries(NAMES, VALUES, max_size=8), st.binary(max_size=64))
def test_a_request_survives_a_round_trip(environment: dict[str, str], stdin: bytes) -> None:
    request = RawCniRequest(environment, stdin)
    assert decode_request(encode_request(request)) == request


@pytest.mark.parametrize(
    "octets",
    [
        b"",
        b"CNI_COMMAND=ADD",
        b"CNI_COMMAND=ADD\0",
        b"PATH=/bin\0\0",
        b"CNI_COMMAND\0\0",
        b"CNI_COMMAND=ADD\0CNI_COMMAND=DEL\0\0",
        b"".join(b"CNI_%d=\0" % n for n in range(33)) + b"\0",
    ],
)
def test_what_is_no_request_is_refused(octets: bytes) -> None:
    with pytest.raises(LocalError):
        decode_request(octets)


@pytest.mark.parametrize(
    ("changes", "code", "word"),
    [
        ({"CNI_COMMAND": None}, 4, "CNI_COMMAND"),
        ({"CNI_COMMAND": "FROB"}, 4, "FROB"),
        ({"CNI_CONTAINERID": None}, 4, "CNI_CONTAINERID"),
        ({"CNI_NETNS": ""}, 4, "CNI_NETNS"),
        ({"CNI_IFNAME": None}, 4, "CNI_IFNAME"),
        ({"CNI_PATH": None}, 4, "CNI_PATH"),
        ({"CNI_CONTAINERID": "a/b"}, 4, "a/b"),
        ({"CNI_CONTAINERID": "c" * 201}, 4, "200"),
        ({"CNI_IFNAME": ".."}, 4, "'..'"),
        ({"CNI_IFNAME": "a" * 16}, 4, "15"),
        ({"CNI_IFNAME": "a:b"}, 4, "a:b"),
    ],
)
def test_environment_that_will_not_do_is_code_4(changes: dict[str, str | None], code: int, word: str) -> None:
    error = refused(**changes)
    assert (error.code, word in str(error)) == (code, True)


def test_all_missing_parameters_are_reported_together() -> None:
    error = refused(CNI_CONTAINERID=None, CNI_NETNS=None, CNI_IFNAME=None, CNI_PATH=None)
    assert all(name in str(error) for name in ENVIRONMENT if name != "CNI_COMMAND")


@pytest.mark.parametrize(
    ("conf", "verb", "code"),
    [
        (b"{", "ADD", 6),
        (b"[]", "ADD", 6),
        (b"\xff", "ADD", 6),
        (b"[" * 5000, "ADD", 6),
        (b'{"a": NaN}', "ADD", 6),
        ({"name": ""}, "ADD", 7),
        ({"name": "-a"}, "ADD", 7),
        ({"name": "a b"}, "ADD", 7),
        ({"name": 5}, "ADD", 7),
        ({"cniVersion": "9.9.9"}, "ADD", 1),
        ({"cniVersion": "0.3.1"}, "CHECK", 1),
        ({"cniVersion": "1.0.0"}, "GC", 1),
        ({"cniVersion": "1.0.0"}, "STATUS", 1),
        ({"mtu": "1400"}, "ADD", 7),
        ({"mtu": True}, "ADD", 7),
        ({"hairpinMode": 1}, "ADD", 7),
        ({"ipam": []}, "ADD", 7),
        ({"ipam": {"type": "a/b"}}, "ADD", 7),
        ({"ipam": {"subnet": "10.0.0.1/8"}}, "ADD", 7),
        ({"runtimeConfig": {"ips": ["x"]}}, "ADD", 7),
        ({"runtimeConfig": {"bandwidth": {"egressRate": 5}}}, "ADD", 7),
        ({"runtimeConfig": {"aliases": [1]}}, "ADD", 7),
        ({"prevResult": {"ips": [{}]}}, "ADD", 7),
        ({"args": {"cni": {"labels": ["x"]}}}, "ADD", 7),
        ({"cni.dev/valid-attachments": {}}, "GC", 7),
    ],
)
def test_configuration_that_will_not_do_has_its_code(conf: Any, verb: str, code: int) -> None:
    assert refused(conf, CNI_COMMAND=verb).code == code


@pytest.mark.parametrize(
    "conf", [b"", b"{", b"[]", {"name": ""}, {"cniVersion": "9.9.9"}, {"mtu": "x"}, {"prevResult": 5}]
)
def test_a_deletion_needs_no_sound_configuration(conf: Any) -> None:
    assert call(conf, CNI_COMMAND="DEL", CNI_NETNS=None).container == "c0ffee"


@pytest.mark.parametrize(
    "invalid",
    [
        {},
        {"prevResult": 5},
        {"prevResult": {"ips": [{}]}},
        {"mtu": "x"},
        {"cniVersion": "9.9.9"},
        {"runtimeConfig": []},
    ],
)
def test_a_deletion_reads_network_and_ipam_plugin_whatever_else_is_invalid(invalid: Any) -> None:
    conf = call({"ipam": {"type": "host-local", "routes": 5}, **invalid}, CNI_COMMAND="DEL").conf
    assert (conf.name, conf.ipam.type, conf.ipam.is_weave_ipam) == ("pods", "host-local", False)


@pytest.mark.parametrize("ipam", [5, {}, {"type": 5}, {"type": "../evil"}, {"type": ".."}])
def test_a_deletion_calls_no_plugin_by_an_invalid_name(ipam: Any) -> None:
    conf = call({"ipam": ipam}, CNI_COMMAND="DEL").conf
    assert (conf.name, conf.ipam.is_weave_ipam) == ("pods", True)


def test_collecting_takes_thousands_of_attachments() -> None:
    attachments = [{"containerID": f"{number:064x}", "ifname": "eth0"} for number in range(9_000)]
    assert len(json.dumps(attachments)) < MAX_INPUT
    valid = call({"cni.dev/valid-attachments": attachments}, CNI_COMMAND="GC").conf.valid_attachments
    assert valid is not None
    assert len(valid) == 9_000


@pytest.mark.parametrize(
    ("conf", "version"),
    [(b'{"cniVersion": "9.9.9"}', "9.9.9"), (b'{"cniVersion": "1.0.0", "name"', "1.0.0"), (b"{}", "0.1.0")],
)
def test_reads_the_requested_version_of_any_configuration(conf: bytes, version: str) -> None:
    assert read_cni_version(conf) == version


def test_keys_of_ipam_without_effect_are_named() -> None:
    ipam = {"type": "weave-ipam", "subnet": "10.33.0.0/16", "rangeStart": "10.33.0.9", "ranges": []}
    assert call({"ipam": ipam}).conf.ipam.ignored_keys == ("ipam.rangeStart", "ipam.ranges")


def test_the_keys_of_another_ipam_plugin_are_not_validated() -> None:
    assert call({"ipam": {"type": "dhcp", "subnet": 5, "routes": "none"}}).conf.ipam.type == "dhcp"


@pytest.mark.parametrize("aliases", [["web"], {"pods": ["web"], "other": ["not this"]}])
def test_aliases_come_as_a_list_or_as_podman_has_them(aliases: Any) -> None:
    assert call({"runtimeConfig": {"aliases": aliases}}).conf.aliases == ("web",)


def test_null_is_absent() -> None:
    assert call({"mtu": None, "ipam": None, "prevResult": None, "runtimeConfig": None}).conf.mtu is None


@given(st.binary(max_size=80), st.sampled_from(list(CniCommand)))
def test_a_reader_raises_one_type(stdin: bytes, verb: CniCommand) -> None:
    try:
        parse_cni_call(RawCniRequest({**ENVIRONMENT, "CNI_COMMAND": verb.value}, stdin))
    except CniError:
        return
