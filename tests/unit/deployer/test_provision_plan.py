"""What `weave provision` plans for each host, and what it refuses."""

from dataclasses import replace

import pytest

from tests.unit.api.fake import report
from weave.deployer.provision.plan import Action, HostFacts, Release, parse_release, plan_steps
from weave.errors import LocalError

NEW = HostFacts("new", "x86_64", True, "", True, False, False, None)


def release(version: str = "4.1.0") -> Release:
    names = (f"weave_{version}_amd64.deb", f"weave_{version}_aarch64.tar.gz", "weave.yaml")
    return parse_release("".join(f"{'0' * 64}  {name}\r\n" for name in names), "dist")


def member(installed: str, running: str = "") -> HostFacts:
    state = report(Version=running or installed)
    return replace(NEW, name="member", installed_version=installed, is_configured=True, report=state)


@pytest.mark.parametrize(
    ("host", "action"),
    [
        (member("4.1.0"), Action.KEEP),
        (member("4.1.0", running="4.0.0"), Action.UPGRADE),
        (member("4.1.0+g123abc"), Action.UPGRADE),
        (member("4.1.0rc2"), Action.UPGRADE),
        (member("4.1.0.dev0"), Action.UPGRADE),
        (replace(member("4.1.0"), report=None), Action.UPGRADE),
    ],
)
def test_a_member_is_kept_only_if_it_runs_the_release(host: HostFacts, action: Action) -> None:
    assert [step.action for step in plan_steps([NEW, host], release(), None)] == [action, Action.JOIN]


def test_a_host_gets_only_the_packages_of_its_architecture() -> None:
    intel, arm = plan_steps([NEW, replace(NEW, machine="aarch64", uses_apt=False)], release(), "10.32.0.0/12")
    assert intel.files == ("install.sh", "SHA256SUMS", "weave_4.1.0_amd64.deb")
    assert arm.files[2:] == ("weave_4.1.0_aarch64.tar.gz",)


@pytest.mark.parametrize(
    ("hosts", "ipalloc_range", "message"),
    [
        ([NEW], None, "none of these hosts has weave"),
        ([NEW], "10.32.0.0/33", "should be a subnet"),
        ([member("4.0.0")], "10.200.0.0/16", "omit --ipalloc-range"),
        ([member("4.10.0")], None, "is lower"),
        ([member("4.0.0"), replace(NEW, machine="armv7l")], None, "no Debian package for new"),
        ([replace(member("4.0.0"), uses_apt=False)], None, "no archive for member"),
        ([member("4.0.0"), replace(member("4.0.0"), name="alias")], None, "are the same host"),
        ([member("4.0.0"), replace(member("4.0.0"), name="b", report=None)], None, "router of b does not respond"),
        ([member("3.1.0")], None, "member runs weave 3.1.0, which does not connect"),
        ([member("4.0.0", running="3.1.0")], None, "member runs weave 3.1.0"),
        ([replace(NEW, has_systemd=False)], "10.32.0.0/12", "does not run systemd"),
    ],
)
def test_refusals(hosts: list[HostFacts], ipalloc_range: str | None, message: str) -> None:
    with pytest.raises(LocalError, match=message):
        plan_steps(hosts, release(), ipalloc_range)


def test_a_host_is_not_upgraded_while_its_peer_runs_an_older_release() -> None:
    host = member("4.0.0")
    peer = host.report["Router"]["Peers"][0]
    peer.update(Release="3.1.0", NickName="unlisted")
    with pytest.raises(LocalError, match=r"unlisted runs weave 3\.1\.0"):
        plan_steps([host], release(), None)
    peer.update(Reachable=False)
    assert [step.action for step in plan_steps([host], release(), None)] == [Action.UPGRADE]


def test_a_stopped_router_of_an_older_release_is_upgraded() -> None:
    assert [step.action for step in plan_steps([replace(member("3.1.0"), report=None)], release(), None)] == [
        Action.UPGRADE
    ]


def test_a_release_has_exactly_one_version() -> None:
    lines = [f"{'0' * 64}  weave_{version}_amd64.deb\n" for version in ("4.0.0", "4.1.0")]
    for text, versions in (("", "none"), ("".join(lines), "4.0.0, 4.1.0")):
        with pytest.raises(LocalError, match=f"but has {versions}"):
            parse_release(text, "dist")
