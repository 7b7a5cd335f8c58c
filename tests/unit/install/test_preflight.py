"""The checks that a Kubernetes node passes before it registers."""

import sys
from ipaddress import ip_address

import pytest

from weave.install import preflight
from weave.net.host import inspection


def test_a_range_with_an_address_of_this_host_is_refused_and_another_passes(monkeypatch):
    monkeypatch.setattr(inspection, "host_addresses", lambda _netlink, _devices: {ip_address("10.40.0.11"): "eth0"})
    monkeypatch.setattr(sys, "argv", ["preflight", "--ipalloc-range", "10.32.0.0/12"])
    with pytest.raises(SystemExit, match=r"contains 10\.40\.0\.11, an address of this host \(eth0\)"):
        preflight.main()
    monkeypatch.setattr(sys, "argv", ["preflight", "--ipalloc-range", "10.244.0.0/16"])
    preflight.main()
