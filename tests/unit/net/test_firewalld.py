"""Our zone and policies of firewalld: what they contain, and whose files are changed."""

from ipaddress import ip_network
from pathlib import Path
from xml.etree import ElementTree

import pytest
import trio

from weave.errors import EnvironmentFailure
from weave.net.host_firewall.firewalld import (
    FILES,
    ZONE,
    desired_xml_files,
    is_in_a_zone,
    parse_podman_subnets,
    parse_settings,
    plan_file_changes,
    runtime_only_settings,
)
from weave.net.host_firewall.firewalld_files import FirewalldConfigManager
from weave.net.model import RequiredInboundPort

SERVICES = (
    RequiredInboundPort("udp", 53, is_used_by_containers=True),
    RequiredInboundPort("tcp", 6783),
    RequiredInboundPort("esp"),
)
SUBNET = ip_network("10.32.0.0/12")


def wanted(*exposed, has_zone=False):
    return desired_xml_files("weave", exposed, SERVICES, has_zone=has_zone)


def elements(text: str) -> list[tuple[str, dict[str, str]]]:
    return [(child.tag, child.attrib) for child in ElementTree.fromstring(text) if child.tag != "description"]


def test_the_bridge_has_a_zone_with_dns_and_the_ports_of_the_mesh_are_open():
    files = wanted()
    assert elements(files[ZONE]) == [
        ("interface", {"name": "weave"}),
        ("port", {"port": "53", "protocol": "udp"}),
        ("forward", {}),
    ]
    assert elements(files["policies/weave-hosts.xml"])[2:] == [
        ("port", {"port": "6783", "protocol": "tcp"}),
        ("protocol", {"value": "esp"}),
    ]
    assert set(files) == {ZONE, "policies/weave-hosts.xml"}


def test_exposed_subnets_have_policies_for_both_directions():
    assert '<source address="10.32.0.0/12"/><accept/>' in wanted(SUBNET)["policies/weave-out.xml"]
    assert '<destination address="10.32.0.0/12"/><accept/>' in wanted(SUBNET)["policies/weave-in.xml"]


def test_a_bridge_stays_in_the_zone_where_an_operator_put_it():
    zone = '<zone>\n  <interface name="weave"/>\n</zone>'
    assert is_in_a_zone("weave", [zone])
    assert not is_in_a_zone("wea", [zone])
    assert "interface" not in wanted(has_zone=True)[ZONE]


def test_only_differing_files_of_weave_change():
    files = wanted(SUBNET)
    assert plan_file_changes(files, {}) == files
    assert plan_file_changes(files, files) == {}
    assert plan_file_changes(wanted(), files) == {"policies/weave-out.xml": None, "policies/weave-in.xml": None}
    assert plan_file_changes({}, files) == dict.fromkeys(FILES)
    assert plan_file_changes({}, {**files, ZONE: "<zone/>"}) == dict.fromkeys(FILES[1:])


ZONES = """public{active}
  target: default
  interfaces: {interfaces}
  sources: {sources}
  services: {services}
  rich rules: {rules}

trusted
  target: ACCEPT
  sources: {trusted}
"""
PERMANENT = {"active": "", "interfaces": "", "sources": "", "services": "ssh http", "rules": "", "trusted": ""}
RULE = '\n\trule family="ipv4" source address="192.0.2.7" drop'


@pytest.mark.parametrize(
    ("changed", "lost"),
    [
        ({"active": " (active)", "interfaces": "eth0", "services": "http ssh"}, []),
        ({"services": "ssh http https"}, ["zone public"]),
        ({"services": "ssh"}, ["zone public"]),
        ({"rules": RULE}, ["zone public"]),
        ({"trusted": "10.88.0.0/16"}, []),
        ({"trusted": "10.88.0.0/16 10.9.0.0/16"}, ["zone trusted"]),
        ({"sources": "10.88.0.0/16"}, ["zone public"]),
    ],
)
def test_what_others_set_at_run_time_is_found(changed, lost):
    running, permanent = (
        parse_settings("zone", ZONES.format(**settings)) for settings in ({**PERMANENT, **changed}, PERMANENT)
    )
    podman = parse_podman_subnets('[{"subnets": [{"subnet": "10.88.0.0/16", "gateway": "10.88.0.1"}]}]')
    assert runtime_only_settings(running, permanent, podman) == lost


FIREWALL_CMD = """#!/bin/sh
# Lists files of this folder in directory of a firewalld's configuration; a reload copies the permanent one.
cd "{directory}"
echo "firewall-cmd $*" >>calls
state=running
case "$1" in --permanent) state=permanent; shift ;; esac
case "$1" in
    --reload) cp permanent running ;;
    --list-all-zones) if rm "$state-changes" 2>/dev/null; then echo "Error: INVALID_ZONE: weave" >&2; exit 112; fi
                      cat $state ;;
    --list-all-policies) exit 2 ;;
esac
"""
PODMAN = """#!/bin/sh
echo "podman $*" >>"{directory}/calls"
case "$2" in ls) echo podman ;; inspect) cat "{directory}/networks" ;; --format) cat "{directory}/containers" ;; esac
"""


@pytest.fixture
def directory(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Path:
    """Return a folder with a `firewall-cmd` and a `podman` that only write down how they were called."""
    for name, text in (("firewall-cmd", FIREWALL_CMD), ("podman", PODMAN)):
        (tmp_path / name).write_text(text.format(directory=tmp_path))
        (tmp_path / name).chmod(0o755)
    monkeypatch.setenv("PATH", str(tmp_path), prepend=":")
    (tmp_path / "permanent").write_text("public\n  services: ssh\nweave\n  ports: 53/udp\n")
    (tmp_path / "networks").write_text('[{"name": "podman", "subnets": [{"subnet": "10.88.0.0/16"}]}]')
    return tmp_path


def reconciled(directory: Path) -> list[str]:
    """Start a router on a host with firewalld; return what it changed."""
    (directory / "calls").write_text("")
    trio.run(FirewalldConfigManager(None, directory).reconcile, "weave", [], SERVICES)
    return [line for line in (directory / "calls").read_text().splitlines() if "reload" in line]


def test_firewalld_is_reloaded_once_and_podman_after_it(directory):
    for state in ("running", "permanent"):  # firewalld has not seen yet that there are new files
        (directory / state).write_text("public\n  services: ssh\n")
    assert reconciled(directory) == ["firewall-cmd --reload", "podman network reload --all"]
    assert reconciled(directory) == []


@pytest.mark.parametrize(("others", "reloads"), [("", []), ("dns podman\n", ["podman network reload dns"])])
def test_containers_in_weave_networks_are_not_reloaded(directory, caplog, others, reloads):
    (directory / "running").write_text("public\n  services: ssh\n")
    (directory / "networks").write_text('[{"name": "podman", "driver": "bridge"}, {"name": "mesh", "driver": "weave"}]')
    (directory / "containers").write_text(f"web mesh\nproxy mesh,podman\nhost-network \n{others}")
    assert reconciled(directory) == ["firewall-cmd --reload", *reloads]
    assert "run `podman network reload` with their names" in caplog.text


def test_firewalld_is_reloaded_if_files_change_during_the_listing(directory):
    (directory / "running").write_text("public\n  services: ssh\n")
    (directory / "permanent-changes").touch()
    assert "firewall-cmd --reload" in reconciled(directory)


def test_a_reload_that_would_lose_rules_is_left_to_the_operator(directory):
    (directory / "running").write_text("public\n  services: ssh https\n")
    with pytest.raises(EnvironmentFailure, match=r"runtime-only settings .zone public.* --runtime-to-permanent"):
        reconciled(directory)
    assert "--reload" not in (directory / "calls").read_text()
    (directory / "running").write_text((directory / "permanent").read_text())  # as the operator reloaded it
    assert reconciled(directory) == []
