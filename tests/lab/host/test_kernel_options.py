"""The probes of the kernel's options, with an `nft` that rejects what a smaller kernel would reject."""

import os
import subprocess
import sys
from collections.abc import Callable
from dataclasses import replace
from functools import partial
from pathlib import Path

import pytest

from tests.lab.world import LAB
from tests.programs import program
from weave.cli.host.install import check_host
from weave.errors import EnvironmentFailure
from weave.install import files, kernel, kernel_features

pytestmark = LAB
Reject = Callable[[str], None]


@pytest.fixture
def reject(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> Reject:
    """Return a function that makes `nft` fail for the rulesets that contain a word."""

    def write_nft(word: str) -> None:
        script = f'rules=$(cat)\ncase $rules in *{word}*) exit 1 ;; esac\necho "$rules" | {program("nft")} "$@"\n'
        (tmp_path / "nft").write_text(f"#!/bin/sh\n{script}")
        (tmp_path / "nft").chmod(0o755)

    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(files, "is_installed", lambda _root: False)
    return write_nft


def test_a_complete_kernel_passes_and_keeps_no_device() -> None:
    kernel.check_kernel_options()
    assert list(Path("/sys/class/net").glob("probe-*")) == []


@pytest.mark.parametrize(
    ("word", "option"), [("table", "NF_TABLES"), ("notrack", "NFT_CT"), ("nat", "NFT_NAT"), ("masquerade", "NFT_MASQ")]
)
def test_only_the_missing_option_is_named(reject: Reject, word: str, option: str) -> None:
    reject(word)
    with pytest.raises(EnvironmentFailure, match=rf"^this kernel lacks CONFIG_{option} \([^)]*\); install"):
        kernel.check_kernel_options()


def test_an_unknown_kind_of_device_is_missing(monkeypatch: pytest.MonkeyPatch) -> None:
    option = replace(kernel.REQUIRED_OPTIONS[0], probe=partial(kernel._has_link_kind, "absent"))
    monkeypatch.setattr(kernel, "REQUIRED_OPTIONS", (option,))
    with pytest.raises(EnvironmentFailure, match=f"lacks {option.name}"):
        kernel.check_kernel_options()


def test_install_needs_nftables_for_bridges_unless_the_source_guard_is_off(reject: Reject) -> None:
    reject("bridge")
    with pytest.raises(EnvironmentFailure, match=r"lacks CONFIG_NF_TABLES_BRIDGE .* --no-source-guard"):
        check_host(files.installed_package(), [])
    check_host(files.installed_package(), ["--no-source-guard"])


def test_install_warns_if_it_cannot_probe(monkeypatch: pytest.MonkeyPatch, capsys: pytest.CaptureFixture[str]) -> None:
    monkeypatch.setenv("PATH", "/nonexistent")
    check_host(files.installed_package(), [])
    assert "options are not checked: nft is not installed" in capsys.readouterr().err


def test_the_demo_names_the_missing_option_before_its_first_step(reject: Reject) -> None:
    reject("bridge")
    demo = subprocess.run([sys.executable, "-m", "weave", "demo"], capture_output=True, text=True, check=False)
    assert (demo.returncode, demo.stdout) == (1, "")
    assert "this kernel lacks CONFIG_NF_TABLES_BRIDGE" in demo.stderr


def test_the_probes_find_the_options_that_other_labs_use() -> None:
    missing = {option.name for option in kernel.find_missing_options(kernel_features.FEATURE_OPTIONS)}
    assert missing <= {"CONFIG_WIREGUARD or CONFIG_INET_ESP", "CONFIG_INET_DIAG_DESTROY", "CONFIG_TCP_MD5SIG"}


def test_install_names_a_lost_feature_and_continues(reject: Reject, capsys: pytest.CaptureFixture[str]) -> None:
    reject("tproxy")
    check_host(files.installed_package(), [])
    assert "lacks CONFIG_NFT_TPROXY; unavailable on this host: HTTP rules\n" in capsys.readouterr().err


def test_a_protocol_without_a_diag_module_is_missing() -> None:
    option = kernel.KernelOption("unassigned protocol", "", kernel_features._listeners_probe(200))
    assert kernel.find_missing_options([option]) == [option]


def test_the_probe_does_not_load_br_netfilter(tmp_path: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    (tmp_path / "modprobe").write_text(f'#!/bin/sh\necho "$1" > {tmp_path}/calls; exit 1\n')
    (tmp_path / "modprobe").chmod(0o755)
    monkeypatch.setenv("PATH", f"{tmp_path}:{os.environ['PATH']}")
    monkeypatch.setattr(kernel_features, "BRIDGE_SYSCTLS", tmp_path / "absent")
    assert "lacks CONFIG_BRIDGE_NETFILTER" in "".join(kernel_features.describe_lost_features())
    assert (tmp_path / "calls").read_text() == "--dry-run\n"
