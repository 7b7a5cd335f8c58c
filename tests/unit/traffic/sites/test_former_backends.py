"""When the IP of a removed backend may be reused."""

from ipaddress import ip_address

from weave.traffic.sites.former_backends import MAX_QUARANTINED, SETTLE_S, BackendQuarantine

IP = ip_address("10.32.0.2")


def test_an_ip_is_quarantined_from_the_detection_of_a_stale_proxy_until_it_has_settled() -> None:
    quarantine = BackendQuarantine(())
    quarantine.update({IP}, 0, has_stale_proxy=False)
    steps = [(1, False, ()), (11, True, (IP,)), (900, True, (IP,)), (999, False, (IP,)), (999 + SETTLE_S, False, ())]
    for now, is_stale, expected in steps:
        quarantine.update((), now, has_stale_proxy=is_stale)
        assert quarantine.addresses == expected


def test_a_restarted_router_waits_for_the_state_of_the_proxies() -> None:
    quarantine = BackendQuarantine([IP])
    quarantine.update((), 5, has_stale_proxy=False)
    assert (quarantine.addresses, quarantine.release_at) == ((IP,), 5 + SETTLE_S)


def test_later_backends_do_not_displace_the_first() -> None:
    quarantine = BackendQuarantine(())
    for number in range(MAX_QUARANTINED + 9):
        quarantine.update({IP + number}, number, has_stale_proxy=True)
    assert quarantine.addresses == tuple(IP + number for number in range(MAX_QUARANTINED))
