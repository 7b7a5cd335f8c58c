"""Which bridges the host's firewall accepts, after a series of readings of the host."""

from dataclasses import replace

import pytest

from weave.features.guest_bridges.record import BridgeRecord, decode_record, encode_record, update_record
from weave.net.host.bridges import HostBridges, is_runtime_bridge
from weave.net.host_firewall import iptables
from weave.net.host_firewall.rules import guest_bridge_rules

OFF = HostBridges({"vmbr0": 2})
ON = replace(OFF, filtered_versions=frozenset({4, 6}))
ON_FOR_WEAVE = replace(ON, weave_needs_filtering=True)
BOTH = {("vmbr0", 4), ("vmbr0", 6)}


@pytest.mark.parametrize(
    ("readings", "expected"),
    [
        pytest.param([OFF, ON_FOR_WEAVE], BOTH, id="first container"),
        pytest.param([ON_FOR_WEAVE], set(), id="upgrade"),
        pytest.param([OFF, ON, ON_FOR_WEAVE], set(), id="the operator filters"),
        pytest.param([replace(OFF, filtered_versions={4}), ON_FOR_WEAVE], {("vmbr0", 6)}, id="only IPv4 was filtered"),
        pytest.param([OFF, ON_FOR_WEAVE, HostBridges(), ON], BOTH, id="late in a boot"),
        pytest.param([OFF, ON_FOR_WEAVE, replace(ON, others={"vmbr0"})], set(), id="taken by a runtime"),
    ],
)
def test_only_bridges_that_weave_has_caused_to_be_filtered_stay_recorded(readings, expected) -> None:
    record = BridgeRecord()
    for host in readings:
        record = decode_record(encode_record(update_record(record, host, ())).encode())
    assert record.unfiltered == expected


@pytest.mark.parametrize(("chain", "is_accepted"), [("DOCKER-FORWARD", False), ("DOCKER-USER", True)])
def test_a_bridge_in_the_rules_of_docker_is_never_accepted(chain: str, is_accepted: bool) -> None:
    docker = iptables.parse_filter_table(f"-A {chain} -i vmbr0 ! -o vmbr0 -j ACCEPT\n").docker_bridges
    assert bool(guest_bridge_rules(BOTH, [4], docker)) == is_accepted
    assert bool(update_record(BridgeRecord(), OFF, docker).unfiltered) == is_accepted


@pytest.mark.parametrize(
    ("bridge", "port", "expected"),
    [
        ("br-0123456789ab", "", True),
        ("podman1", "", True),
        ("custom", "veth0a1b2c3", True),
        ("custom", "veth0", True),
        ("br-lan", "vnet1", False),
        ("vmbr0", "veth100i0", False),
        ("incusbr0", "veth0a1b2c3d", False),
    ],
)
def test_runtimes_are_recognised_by_their_names(bridge: str, port: str, expected: bool) -> None:
    assert is_runtime_bridge(bridge, [port]) == expected


@pytest.mark.parametrize("text", [b"", b"[]", b"{}", b'{"unfiltered": [1]}'])
def test_a_damaged_record_is_refused(text: bytes) -> None:
    with pytest.raises(ValueError, match=r"."):
        decode_record(text)
