"""A forwarder and its host open only the service's ports of the target."""

from dataclasses import replace

from tests.unit.traffic.via.test_state import HOST, SHOP, service
from weave.model.addresses import parse_address
from weave.nft.table import Table
from weave.traffic.via.ruleset import forwarder_table, host_snat_rules
from weave.traffic.via.state import plan_forwarders

SOURCE = parse_address("10.32.0.2")
NAS = service("192.168.1.20", label="nas 80:5000 6000-6009/udp tcp:9000")
[FORWARDER] = plan_forwarders([NAS], HOST).forwarders.values()


def rules(table: Table, name: str) -> str:
    return "\n".join(rule for chain in table.chains if chain.name == name for rule in chain.rules)


def test_the_port_of_the_health_check_is_closed_to_clients() -> None:
    table = forwarder_table(FORWARDER, SOURCE)
    for chain in ("dnat_clients", "filter_forward"):
        assert "tcp dport 5000" in rules(table, chain)
        assert "udp dport 6000-6009" in rules(table, chain)
        assert "9000" not in rules(table, chain)
    assert "tcp dport 9000" in rules(table, "dnat_health_check")
    assert "tcp dport 9000" in "\n".join(host_snat_rules(FORWARDER, SOURCE, "weave"))


def test_the_common_ip_is_closed_if_the_service_is_only_in_other_networks() -> None:
    assert f"daddr != {SOURCE}" not in rules(forwarder_table(FORWARDER, SOURCE), "dnat_clients")
    isolated = replace(FORWARDER, client_subnets=(SHOP,))
    assert all(
        f"daddr != {SOURCE}" in rule for rule in rules(forwarder_table(isolated, SOURCE), "dnat_clients").split("\n")
    )
