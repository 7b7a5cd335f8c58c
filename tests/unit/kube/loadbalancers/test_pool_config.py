import pytest

from weave.errors import LocalError
from weave.kube.node.options import parse_options


def options(**environ):
    return parse_options(["agent"], {"NODE_NAME": "n1", **environ})


def test_services_get_addresses_only_if_there_is_a_range():
    assert not options().external_ip_pools.default_ranges
    offer = options(EXTERNAL_RANGE="192.168.1.50-192.168.1.60").external_ip_pools
    assert (str(offer.default_ranges), offer.is_default_class) == ("192.168.1.50-192.168.1.60", True)
    assert not options(LOAD_BALANCER_DEFAULT="0").external_ip_pools.is_default_class


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("192.168.1", "EXTERNAL_RANGE=192.168.1 is invalid; use free addresses"),
        ("10.0.0.1-10.255.255.255", "overlaps with the pod range 10.32.0.0/12"),
        ("10.33.0.1", "overlaps with the pod range 10.32.0.0/12"),
    ],
)
def test_invalid_range_is_refused_with_the_reason(text, why):
    with pytest.raises(LocalError, match=why):
        options(EXTERNAL_RANGE=text)


@pytest.mark.parametrize(
    "environ",
    [
        {"OUTSIDE_RANGE": "192.168.1.50"},
        {"OUTSIDE_RANGE": "192.168.1.50", "EXTERNAL_RANGE": ""},
        {"OUTSIDE_RANGE": " 192.168.1.50-192.168.1.50", "EXTERNAL_RANGE": "192.168.1.50"},
    ],
)
def test_released_name_of_the_variable_keeps_working(environ):
    assert str(options(**environ).external_ip_pools.default_ranges) == "192.168.1.50"


def test_conflicting_values_under_both_names_are_refused():
    with pytest.raises(LocalError, match=r"EXTERNAL_RANGE=192\.0\.2\.1 conflicts with OUTSIDE_RANGE=192\.0\.2\.2"):
        options(EXTERNAL_RANGE="192.0.2.1", OUTSIDE_RANGE="192.0.2.2")


def test_error_names_the_variable_that_was_set():
    with pytest.raises(LocalError, match="OUTSIDE_RANGE=x is invalid"):
        options(OUTSIDE_RANGE="x")


def test_named_pools_are_separated_by_semicolons_or_lines():
    offer = options(
        EXTERNAL_POOLS=" Internal = 10.0.0.1, fd00::1;\r\npublic=192.0.2.0/30\r\ndmz=10.0.0.2\n"
    ).external_ip_pools
    assert {name: str(pool) for name, pool in offer.named_pools.items()} == {
        "internal": "10.0.0.1, fd00::1",
        "public": "192.0.2.0-192.0.2.3",
        "dmz": "10.0.0.2",
    }
    assert offer.all_ranges
    assert not offer.default_ranges


@pytest.mark.parametrize(
    ("text", "why"),
    [
        ("10.0.0.1", "is not a pool"),
        ("=10.0.0.1", "is not a pool"),
        ("a=x", "EXTERNAL_POOLS: a=x is invalid"),
        ("a=10.0.0.1;a=10.0.0.2", "defines the pool a twice"),
        ("a=10.32.0.1", "overlaps with the pod range"),
    ],
)
def test_invalid_pool_is_refused_with_the_reason(text, why):
    with pytest.raises(LocalError, match=why):
        options(EXTERNAL_POOLS=text)
