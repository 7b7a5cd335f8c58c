"""The probe of the kernel's tunnels follows the host's settings."""

from tests.lab.net.hosts import LAB, underlay
from weave.net.crypt.capability import probe_kernel
from weave.net.host.namespace import run_in_netns

pytestmark = LAB


def test_a_host_with_disabled_ipv6_offers_no_wireguard_and_names_the_sysctl() -> None:
    with underlay() as net:
        place = net.host(1).place
        for is_disabled in (False, True):
            place.run("sysctl", "-qw", f"net.ipv6.conf.all.disable_ipv6={is_disabled:d}")
            assert ("disable_ipv6" in run_in_netns(place.descriptor, probe_kernel).wireguard) == is_disabled
