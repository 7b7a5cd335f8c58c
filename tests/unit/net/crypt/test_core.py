"""Two hosts find the best tunnel that both can and that carries, leave it when it does not, and come back."""

import pytest

from tests.unit.net.crypt.hosts import ABLE, ADDRESS, NO_ESP, NO_WIREGUARD, SETTLED_S, UNABLE, VXLAN_PORT, A, B, Hosts
from weave.model.names import PeerName
from weave.net.crypt.candidates import KernelCapabilities, KernelTunnel
from weave.net.crypt.keys import inner_address


def settled(**abilities: KernelCapabilities) -> Hosts:
    hosts = Hosts(**abilities)
    hosts.want()
    hosts.run(SETTLED_S)
    return hosts


@pytest.mark.parametrize(
    ("a", "b", "mode"),
    [
        (ABLE, ABLE, KernelTunnel.WIREGUARD),
        (ABLE, NO_ESP, KernelTunnel.WIREGUARD),
        (ABLE, NO_WIREGUARD, KernelTunnel.IPSEC),
        (NO_WIREGUARD, NO_WIREGUARD, KernelTunnel.IPSEC),
        (NO_WIREGUARD, NO_ESP, None),
        (UNABLE, ABLE, None),
    ],
)
def test_the_best_tunnel_of_both_is_used(
    a: KernelCapabilities, b: KernelCapabilities, mode: KernelTunnel | None
) -> None:
    assert settled(a=a, b=b).modes() == {mode}


def test_it_is_in_use_within_two_seconds() -> None:
    hosts = Hosts()
    hosts.want()
    hosts.run(2.0)
    assert hosts.modes() == {KernelTunnel.WIREGUARD}


def test_vxlan_goes_to_the_inner_address_of_wireguard_and_to_the_outer_one_of_ipsec() -> None:
    link = settled().nodes[A].core.link_status_by_peer()[B]
    assert link.vtep == inner_address(B)
    link = settled(a=NO_WIREGUARD).nodes[A].core.link_status_by_peer()[B]
    assert link.vtep == ADDRESS[B]


def test_missing_kernel_module_is_reported_on_both_ends() -> None:
    hosts = settled(a=UNABLE)
    assert "no vxlan+wireguard: this kernel has no WireGuard; no vxlan+ipsec: this kernel has no ESP" in hosts.reason(A)
    assert "the peer has no WireGuard" in hosts.reason(B)


def test_nothing_is_used_before_a_probe_came_back() -> None:
    hosts = Hosts()
    hosts.cut = {KernelTunnel.WIREGUARD, KernelTunnel.IPSEC}
    hosts.want()
    hosts.run(60.0)
    assert {mode for node in hosts.nodes.values() for mode in node.seen} == {None}
    assert "a firewall or NAT may drop the packets" in hosts.reason(A)


def test_blocked_wireguard_port_falls_back_to_ipsec() -> None:
    hosts = Hosts()
    hosts.cut = {KernelTunnel.WIREGUARD}
    hosts.want()
    hosts.run(SETTLED_S)
    assert hosts.modes() == {KernelTunnel.IPSEC}
    assert "no vxlan+wireguard" in hosts.reason(A)


@pytest.mark.parametrize("ability", [NO_ESP, NO_WIREGUARD, ABLE])
def test_the_tunnel_to_a_hung_router_stays_installed(ability: KernelCapabilities) -> None:
    hosts = settled(a=ability)
    before = hosts.nodes[A].core.link_status_by_peer()[B]
    hosts.away = {B}
    hosts.run(60.0)
    link = hosts.nodes[A].core.link_status_by_peer()[B]
    assert (link.mode, link.installed_vteps) == (None, (before.vtep,))
    assert before.mode is not None
    assert hosts.passes(A, before.mode)


def test_a_rejected_tunnel_is_not_installed() -> None:
    hosts = settled(a=NO_WIREGUARD)
    hosts.perform(A, hosts.nodes[A].core.disable_tunnel(B, KernelTunnel.IPSEC, "rejected", hosts.now))
    assert hosts.nodes[A].core.link_status_by_peer()[B].installed_vteps == ()


def test_both_ends_fail_over_from_a_dead_tunnel_within_seconds() -> None:
    hosts = settled(a=NO_ESP)
    hosts.cut = {KernelTunnel.WIREGUARD}
    hosts.run(7.0)
    assert hosts.modes() == {None}


@pytest.mark.slow
@pytest.mark.parametrize("ability", [NO_ESP, NO_WIREGUARD, ABLE])
def test_recovered_tunnel_is_used_again(ability: KernelCapabilities) -> None:
    hosts = settled(a=ability)
    before = hosts.modes()
    hosts.cut = {KernelTunnel.WIREGUARD, KernelTunnel.IPSEC}
    hosts.run(60.0)
    assert hosts.modes() == {None}
    hosts.cut = set()
    hosts.run(180.0)
    assert hosts.modes() == before


@pytest.mark.slow
def test_ipsec_is_removed_some_time_after_wireguard_recovers() -> None:
    hosts = Hosts()
    hosts.cut = {KernelTunnel.WIREGUARD}
    hosts.want()
    hosts.run(SETTLED_S)
    hosts.cut = set()
    hosts.run(180.0)
    assert hosts.modes() == {KernelTunnel.WIREGUARD}
    assert [node.associations for node in hosts.nodes.values()] == [{}, {}]
    assert [node.esp_in_use for node in hosts.nodes.values()] == [{}, {}]


def test_large_packets_that_vanish_are_noticed_and_named() -> None:
    hosts = settled(a=NO_ESP)
    hosts.large_cut = {KernelTunnel.WIREGUARD}
    hosts.run(30.0)
    assert hosts.modes() == {None}
    assert "large packets vanish" in hosts.reason(A)


def test_a_smaller_mtu_of_an_idle_tunnel_is_noticed_once_traffic_starts() -> None:
    hosts = settled(a=NO_ESP)

    def report_sent_bytes(name: PeerName, total: int) -> None:
        core = hosts.nodes[name].core
        counters = {hosts.claim(hosts.other(name)).wireguard_key: (total, 0)}
        core.record_sent_bytes(core.tunnel_quality_by_peer(counters))

    for name in (A, B):
        report_sent_bytes(name, 1000)
    hosts.large_cut = {KernelTunnel.WIREGUARD}
    hosts.run(60.0)
    assert hosts.modes() == {KernelTunnel.WIREGUARD}
    report_sent_bytes(A, 10_000)
    hosts.run(6.0)
    assert "large packets vanish" in hosts.reason(A)


def test_ipsec_is_not_tried_through_nat() -> None:
    hosts = Hosts(a=NO_WIREGUARD)
    hosts.translated = True
    hosts.want()
    hosts.run(SETTLED_S)
    assert hosts.modes() == {None}
    assert "NAT" in hosts.reason(B)


@pytest.mark.slow
@pytest.mark.parametrize("name", [A, B])
@pytest.mark.parametrize("ability", [ABLE, NO_WIREGUARD])
def test_router_restart_does_not_interrupt_traffic(name: str, ability: KernelCapabilities) -> None:
    host = A if name == A else B
    hosts = settled(a=ability)
    mode = hosts.mode(A)
    for node in hosts.nodes.values():
        node.seen.clear()
    hosts.start(host, reboot=False)
    hosts.want(host)
    hosts.run(60.0)
    assert {seen for node in hosts.nodes.values() for seen in node.seen} == {mode}


@pytest.mark.parametrize("ability", [ABLE, NO_WIREGUARD])
def test_tunnel_stays_in_use_while_the_remote_router_is_down(ability: KernelCapabilities) -> None:
    hosts = settled(a=ability)
    mode = hosts.mode(A)
    hosts.away.add(B)
    hosts.want(A)
    hosts.nodes[A].seen.clear()
    hosts.run(600.0)
    hosts.away.clear()
    hosts.start(B, reboot=False)
    hosts.want(A, B)
    hosts.run(60.0)
    assert set(hosts.nodes[A].seen) == {mode}
    assert hosts.modes() == {mode}


@pytest.mark.parametrize("name", [A, B])
@pytest.mark.parametrize("ability", [ABLE, NO_WIREGUARD])
def test_a_rebooted_host_is_back_soon(name: str, ability: KernelCapabilities) -> None:
    host = A if name == A else B
    hosts = settled(a=ability)
    mode = hosts.mode(A)
    hosts.start(host)
    hosts.want(host)
    hosts.run(SETTLED_S)
    assert hosts.modes() == {mode}


def test_flushed_associations_are_replaced() -> None:
    hosts = settled(a=NO_WIREGUARD)
    node = hosts.nodes[B]
    association_ids = set(node.associations)
    node.associations.clear()
    hosts.perform(B, node.core.handle_expired_sas(association_ids, hosts.now))  # type: ignore[arg-type]
    hosts.run(2.0)
    assert hosts.modes() == {KernelTunnel.IPSEC}
    assert hosts.passes(A, KernelTunnel.IPSEC)
    assert hosts.passes(B, KernelTunnel.IPSEC)


def test_a_packet_without_an_association_brings_new_keys() -> None:
    hosts = settled(a=NO_WIREGUARD)
    before = set(hosts.nodes[A].associations)
    hosts.perform(A, hosts.nodes[A].core.handle_xfrm_acquire(ADDRESS[B], hosts.now))
    hosts.run(30.0)
    assert before.isdisjoint(hosts.nodes[A].associations)


def test_tunnel_rejected_by_the_kernel_is_skipped() -> None:
    hosts = settled()
    hosts.perform(A, hosts.nodes[A].core.disable_tunnel(B, KernelTunnel.WIREGUARD, "the kernel said no", hosts.now))
    hosts.run(SETTLED_S)
    assert hosts.modes() == {KernelTunnel.IPSEC}
    assert "the kernel said no" in hosts.reason(A)


def test_removed_peer_leaves_no_state() -> None:
    hosts = settled(a=NO_WIREGUARD)
    hosts.perform(A, hosts.nodes[A].core.set_peers([], hosts.now))
    node = hosts.nodes[A]
    assert (node.associations, node.esp_in_use, node.wireguard, dict(node.core.link_status_by_peer())) == (
        {},
        {},
        {},
        {},
    )


def test_probes_without_genuine_keys_change_nothing() -> None:
    hosts = settled()
    core = hosts.nodes[A].core
    before = core.rejected_message_count
    for datagram in (b"", bytes(36), b"\1\1\1\0" + bytes(100)):
        assert core.handle_probe(datagram, hosts.now) == []
    assert core.rejected_message_count == before + 3


def test_an_invalid_key_exchange_message_is_counted() -> None:
    hosts = settled()
    core = hosts.nodes[A].core
    before = core.rejected_message_count
    core.handle_message(B, b"", hosts.now)
    assert core.rejected_message_count == before + 1


@pytest.mark.slow
def test_the_links_outlive_a_mesh_that_is_cut() -> None:
    hosts = settled(a=NO_WIREGUARD)
    hosts.mesh_cut = True
    hosts.run(600.0)
    assert hosts.modes() == {KernelTunnel.IPSEC}


@pytest.mark.parametrize("ability", [ABLE, NO_WIREGUARD], ids=["wireguard", "ipsec"])
@pytest.mark.parametrize("is_known", [True, False], ids=["known peer", "revoked peer"])
def test_adopted_tunnels_are_released_unless_the_peer_is_known(ability: KernelCapabilities, is_known: bool) -> None:
    hosts = settled(a=ability)
    hosts.start(A, reboot=False)
    if is_known:
        hosts.want(A)
    node = hosts.nodes[A]
    hosts.perform(A, node.core.remove_unused_adopted_tunnels(hosts.now))
    assert bool(node.wireguard or node.esp_in_use) == is_known


@pytest.mark.parametrize("changed", [(A,), (B,), (A, B)], ids=["initiator", "responder", "both"])
def test_a_key_exchange_needs_the_new_password_on_both_hosts(changed: tuple[PeerName, ...]) -> None:
    hosts = Hosts()
    hosts.want()  # an offer with the old password is in flight
    for name in changed:
        hosts.nodes[name].core.set_password_keys((b"n" * 32,))
    hosts.run(SETTLED_S)
    assert hosts.modes() == {KernelTunnel.WIREGUARD if len(changed) == 2 else None}


def test_probes_meet_the_same_firewall_rules_as_the_data() -> None:
    hosts = settled()
    hosts.closed_ports.add(VXLAN_PORT)
    hosts.run(SETTLED_S)
    assert hosts.modes() == {None}
    assert hosts.nodes[A].core.link_status_by_peer()[B].has_wireguard_failed


@pytest.mark.parametrize("host", [A, B])
@pytest.mark.parametrize(("cut", "mode"), [({KernelTunnel.WIREGUARD}, KernelTunnel.IPSEC), (set(KernelTunnel), None)])
def test_a_restarted_router_keeps_its_fallback(
    host: PeerName, cut: set[KernelTunnel], mode: KernelTunnel | None
) -> None:
    hosts = Hosts()
    hosts.cut = cut
    hosts.want()
    hosts.run(SETTLED_S)
    for node in hosts.nodes.values():
        node.seen.clear()
    hosts.start(host, reboot=False)
    hosts.want(host)
    hosts.run(30.0)
    assert {seen for node in hosts.nodes.values() for seen in node.seen} == {mode}
