"""The names that eff6820 exported take the same parameters, and the exported classes keep all released methods."""

import inspect
import re
from importlib import import_module
from pathlib import Path

import pytest

RELEASED = {
    "store": """
        Change
        ChangeRefused problem advice
        Delete table key
        MemoryDisk
        MemoryStore disk auto_sync
        Put table key value
        Store args kwargs
        StoreCorrupt problem advice
        StoreError problem advice
        StoreFailed problem advice
        StoreForeign problem advice
        StoreLocked problem advice
        StoreTooNew problem advice
        open_store path contents
    """,
    "weave.api.client": """
        Client socket_path
        NotRunning
        Refused status reason sentence
        Unreachable
        decode_json answer
        default_socket
        exchange socket_path octets timeout_s
        peer_pid socket_path
        refusal_in answer
    """,
    "weave.dns": """
        Catalogue me domain ranges ttl
        CatalogueEntry fqdn address container origin is_reachable
        DnsConfig port clients resolv_conf upstream_port
        DnsServer catalogue config on_problem rng
        NameEntry fqdn address container
        decode_name_entry key value
        encode_name_entry entry
    """,
    "weave.errors": """
        EnvironmentFailure
        LocalError
        RemoteError
        WeaveError
    """,
    "weave.ipam": """
        AddressNotHeld
        AddressTaken
        Allocators services
        Answer request outcome
        Consensus expected
        Effect
        InitMode
        IpamCore me range_ default_subnet init rng stored
        IpamService me range_ default_subnet init store publish send rng
        IpamView status network active default_subnet paxos ranges owners pending_allocates pending_claims
            conflicts
        Observer
        Outcome
        OwnerView peer nickname size percent active reachable
        PaxosView elector known quorum
        Persist changes
        Publish key value
        RangeView token size peer nickname is_known version
        Released
        Reservation decided settled abandon
        Seed names
        SendTo peer payload
    """,
    "weave.net": """
        AttachRequest container netns addresses interface mac mtu gateway routes optional_routes
            multicast_route hairpin
        Attachment container interface mac addresses mtu host_interface left_out
        BridgeState name mac mtu addresses filtered_by_host
        Claim wireguard_key wireguard_port esp probe_port
        Counterpart peer static_key claim way translated reachable
        CryptConfig datapath static incarnation password_keys segment_mtu underlay_mtu ability
        Datapath config netlink netfilter carries mtu where grants
        DatapathConfig peer bridge sleeve vni port advertise sealing mtu ipv6 route_subnets guard_sources
        Endpoint mac addresses container interface peer labels
        Grant mac addresses
        INNER_NETWORK
        InsideState mac mtu is_up addresses routes host_interface host_mac on_bridge
        KernelAbility wireguard esp4 esp6
        Key
        Keys static psks
        Limit rate burst
        Mac
        Membership macs everything
        PeerConfig name key addresses standby
        PeerStatus name established address rtt_s loss size sent received helper direct through
        Receivers
        Remote peer vtep
        Route destination gateway
        SecureLink peer mode vtep rtt_s reasons
        SecureLinks config netlink namespace sockets
        SegmentMtu own present floor
        SleeveClient config
        SleeveConfig socket device listen port most keys is_apart
        TunnelQuality rtt_s loss size sent received
        VxlanProver config proof inbox outlets
        VxlanWay address reachable connected slow_s
        Way own other
        NextHop neighbour device vtep
        redirect_dns netns servers answering
        end_sleeve socket
        features_of claim
        has_tap
        in_order addresses
        inner_address peer
        is_pruned mac
        probe_kernel
        read_claim value
        read_features features
        sleeve_psk mesh_psk
        wipe_links config netns
    """,
}
"""By module: each name, and the parameters that it takes."""


def released() -> list[tuple[str, str, set[str]]]:
    found: list[tuple[str, str, set[str]]] = []
    for module, lines in RELEASED.items():
        for line in inspect.cleandoc(lines).splitlines():
            if line.startswith(" "):
                found[-1][2].update(line.split())
            else:
                name, *parameters = line.split()
                found.append((module, name, set(parameters)))
    return found


@pytest.mark.parametrize(("module", "name", "parameters"), released())
def test_a_released_name_is_there(module: str, name: str, parameters: set[str]) -> None:
    value = getattr(import_module(module), name)
    assert not parameters or parameters <= set(inspect.signature(value).parameters)


def released_methods() -> dict[str, list[str]]:
    """Return the public methods and properties that each exported class has had in any release."""
    entries = re.split(r"\n(?=\S)", Path(__file__).with_name("released_methods.txt").read_text())
    return {name: methods for name, *methods in map(str.split, entries)}


@pytest.mark.parametrize(("name", "methods"), released_methods().items())
def test_a_released_class_keeps_its_public_methods(name: str, methods: list[str]) -> None:
    module, _, class_name = name.rpartition(".")
    assert set(methods) - set(dir(getattr(import_module(module), class_name))) == set()
