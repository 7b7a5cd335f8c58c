"""The probes of the default gateway."""

from ipaddress import ip_address

from weave.traffic.vip.core.eligibility import Nic
from weave.traffic.vip.probes.gateways import GatewayMonitor

NIC = Nic(2, "eth0", "02:00:00:00:01:01", ip_address("192.0.2.1"))
GATEWAY, WRONG_GATEWAY = ip_address("192.0.2.254"), ip_address("192.0.2.253")


class Lan:
    def __init__(self):
        self.is_up = True
        self.monitor = GatewayMonitor(self)

    def send_probe(self, _nic, _address):
        return 1

    def read_reply(self, _nic, address, _probe):
        return address if self.is_up and address == GATEWAY else None

    def verdicts(self, gateway, count):
        """Return the result after each of several renewals."""
        return [self.monitor.probe({NIC: gateway}) or self.monitor.reachability.get(NIC) for _ in range(count)]


def test_a_gateway_is_unreachable_after_two_missed_probes_and_reachable_after_one_answer():
    lan = Lan()
    assert lan.verdicts(GATEWAY, 2) == [None, True]
    lan.is_up = False
    assert lan.verdicts(GATEWAY, 3) == [True, False, False]
    lan.is_up = True
    assert lan.verdicts(GATEWAY, 1) == [True]


def test_a_new_gateway_starts_without_a_result():
    lan = Lan()
    lan.verdicts(GATEWAY, 2)
    assert lan.verdicts(WRONG_GATEWAY, 3) == [None, None, False]
