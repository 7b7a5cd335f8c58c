import re

import pytest

from weave.config.settings import parse_settings
from weave.errors import LocalError
from weave.kube.node.options import parse_options

NODE = {"NODE_NAME": "n1"}


def test_environment_becomes_router_arguments():
    options = parse_options(
        ["router", "--no-dns"],
        {
            **NODE,
            "IPALLOC_RANGE": "10.40.0.0/16",
            "WEAVE_MTU": "1400",
            "CONN_LIMIT": "20",
            "DIRECT_SUBNETS": "192.0.2.0/24",
            "EXTRA_ARGS": "--dns-domain 'a.local.'",
        },
    )
    settings = parse_settings(options.router_arguments(["7a:00:00:00:00:01"]), {})
    assert (
        settings.nickname,
        list(map(str, settings.ipalloc_range)),
        settings.mtu,
        settings.conn_limit,
        settings.no_dns,
        settings.dns_domain,
    ) == ("n1", ["10.40.0.0/16"], 1400, 20, True, "a.local.")
    assert list(map(str, settings.direct_subnets)) == ["192.0.2.0/24"]
    assert settings.no_masq_local
    assert not settings.standalone_sleeve
    assert parse_settings(
        parse_options(["router"], {**NODE, "SLEEVE_APART": "1"}).router_arguments(["7a:00:00:00:00:01"]), {}
    ).standalone_sleeve
    assert not parse_settings(
        parse_options(["router"], {**NODE, "NO_MASQ_LOCAL": "0"}).router_arguments(["7a:00:00:00:00:01"]), {}
    ).no_masq_local
    assert settings.ipalloc_init.names == ("7a:00:00:00:00:01",)


@pytest.mark.parametrize(
    ("environ", "addresses", "domain"),
    [
        ({}, ("169.254.253.53", "169.254.253.54"), ""),
        ({"IPALLOC_RANGE": "fd00:32::/64"}, ("fd57:6561:7665::53", "fd57:6561:7665::54"), ""),
        ({"DNS_ADDRESS": "none", "DNS_CLUSTER_DOMAIN": "cluster.local"}, (), "cluster.local."),
        ({"DNS_ADDRESS": "192.0.2.53"}, ("192.0.2.53",), ""),
    ],
)
def test_router_gets_the_dns_address_and_cluster_domain(environ, addresses, domain):
    settings = parse_settings(
        parse_options(["router"], {**NODE, **environ}).router_arguments(["7a:00:00:00:00:01"]), {}
    )
    assert tuple(map(str, settings.dns_addresses)) == addresses
    assert settings.dns_cluster_domain == domain


@pytest.mark.parametrize(
    ("environ", "is_members_only", "encrypts"),
    [({}, True, True), ({"EXTRA_ARGS": "--no-password"}, True, False), ({"WEAVE_PASSWORD": "secret"}, False, True)],
)
def test_a_router_without_a_password_admits_only_members(environ, is_members_only, encrypts):
    options = parse_options(["router"], {**NODE, **environ})
    settings = parse_settings(options.router_arguments(["7a:00:00:00:00:01"]), environ)
    assert (settings.admits_only_members, settings.encrypts) == (is_members_only, encrypts)


def test_router_gets_the_options_of_a_joined_cluster():
    options = parse_options(
        ["router"],
        {
            **NODE,
            "CLUSTER_NAME": "west",
            "NETWORK_RANGE": "10.32.0.0/11",
            "CLUSTER_PEERS": "192.0.2.1,relay.example.com",
        },
    )
    settings = parse_settings(options.router_arguments(["7a:00:00:00:00:01"]), {})
    assert (str(settings.cluster), str(settings.network_range[0]), settings.cluster_peer) == (
        "west 10.32.0.0/12",
        "10.32.0.0/11",
        ("192.0.2.1", "relay.example.com"),
    )


def test_external_ips_in_the_pod_range_of_other_clusters_are_refused():
    with pytest.raises(LocalError, match=re.escape("overlaps with the pod range 10.32.0.0/11")):
        parse_options(["agent"], {**NODE, "NETWORK_RANGE": "10.32.0.0/11", "EXTERNAL_RANGE": "10.48.0.8/29"})


def test_dns_domain_comes_from_the_router_arguments():
    assert parse_options(["agent"], {**NODE, "EXTRA_ARGS": "--dns-domain=Pods.Example."}).dns.domain == "pods.example"
    assert parse_options(["agent"], {**NODE, "EXTRA_ARGS": "--dns-domain x.y"}).dns.domain == "x.y"
    assert not parse_options(["agent"], {**NODE, "EXTRA_ARGS": "--no-dns"}).dns.is_enabled


def test_router_accepts_a_second_password_where_there_is_one(tmp_path):
    (tmp_path / "accept").write_text("new")
    options = parse_options(["router", "--accept-file", str(tmp_path / "accept")], NODE)
    seed = ["7a:00:00:00:00:01"]
    environ = {"WEAVE_PASSWORD": "old"}
    assert parse_settings(options.router_arguments(seed, accepts_second_password=True), environ).passwords == (
        "old",
        "new",
    )
    assert parse_settings(options.router_arguments(seed), environ).passwords == ("old",)


@pytest.mark.parametrize(
    ("service", "range_", "taken"),
    [
        ("10.43.0.1", "", True),  # k3s, RKE2
        ("10.43.0.1", "10.42.0.0/16", False),
        ("10.43.0.1", "fd00:32::/64,10.40.0.0/13", True),
        ("10.42.0.1", "10.32.0.0/12", True),
        ("fd00:32::1", "10.32.0.0/12,fd00:32::/64", True),
        ("10.96.0.1", "", False),
        ("fd00:96::1", "", False),
        ("api.example", "", False),
        ("", "", False),
    ],
)
def test_range_with_services_in_it_is_noticed_and_another_one_named(service, range_, taken):
    environ = {**NODE, "KUBERNETES_SERVICE_HOST": service, "IPALLOC_RANGE": range_}
    fault = parse_options(["router"], environ).pod_range_conflict_error
    assert bool(fault) is taken
    if taken:
        proposed = re.search(r'"IPALLOC_RANGE": "([^"]+)"', fault)[1]
        assert not parse_options(["router"], {**environ, "IPALLOC_RANGE": proposed}).pod_range_conflict_error


@pytest.mark.parametrize(
    ("value", "address"), [("", ("0.0.0.0", 6780)), ("192.0.2.1:9000", ("192.0.2.1", 9000)), ("off", None)]
)
def test_router_serves_metrics_alone_to_other_machines(value, address):
    options = parse_options(["router"], {**NODE, "WEAVE_PROMETHEUS_ADDR": value})
    settings = parse_settings(options.router_arguments(["7a:00:00:00:00:01"]), {})
    assert (settings.prometheus_addr, settings.metrics_addr) == (address, ("127.0.0.1", 6782))


@pytest.mark.parametrize(("value", "expects"), [("", True), ("1", True), ("0", False)])
def test_router_adds_no_pod_without_the_policy_controller_that_is_expected(value, expects):
    words = parse_options(["router"], {**NODE, "EXPECT_NPC": value}).router_arguments(["7a:00:00:00:00:01"])
    assert parse_settings(words, {}).expect_npc is expects
    assert parse_settings(words, {}).expect_agent


@pytest.mark.parametrize(
    ("words", "environ"),
    [
        (["router"], {}),
        (["agent", "--mtu", "1400"], NODE),
        (["router", "--ipalloc-init=observer"], NODE),
        (["router"], {**NODE, "EXTRA_ARGS": "--password x"}),
        (["router"], {**NODE, "EXTRA_ARGS": "'"}),
        (["router"], {**NODE, "EXTRA_ARGS": "--dns-address=192.0.2.1"}),
        (["router"], {**NODE, "DNS_ADDRESS": "here"}),
        (["agent", "--log-level", "loud"], NODE),
    ],
)
def test_what_makes_no_sense_is_refused(words, environ):
    with pytest.raises(LocalError):
        parse_options(words, environ)


def test_wipe_gets_the_bridge_option():
    options = parse_options(["router", "--bridge", "br7", "--mtu=1400", "--vxlan-port=7000"], NODE)
    assert options.device_cleanup_arguments == ("--bridge", "br7", "--vxlan-port=7000")


@pytest.mark.parametrize(("value", "expected"), [("", True), ("1", True), ("true", True), ("0", False), ("no", False)])
def test_switches(value, expected):
    assert parse_options(["agent"], {**NODE, "EXPECT_NPC": value}).expects_npc is expected
