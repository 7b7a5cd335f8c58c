"""What the kernel needs so that rules see the traffic of a bridge."""

from pathlib import Path

import pytest

from weave.errors import EnvironmentFailure
from weave.npc.kernel.bridge_netfilter import BRIDGE_SYSCTLS, enable_bridge_netfilter


def test_the_bridge_is_made_to_show_its_packets(tmp_path: Path) -> None:
    for name in BRIDGE_SYSCTLS:
        (tmp_path / name).write_text("0\n")
    enable_bridge_netfilter(tmp_path)
    assert [(tmp_path / name).read_text() for name in BRIDGE_SYSCTLS] == ["1", "1"]


def test_a_module_that_is_missing_is_loaded(tmp_path: Path) -> None:
    root = tmp_path / "bridge"

    def load() -> None:
        root.mkdir()
        for name in BRIDGE_SYSCTLS:
            (root / name).write_text("1\n")

    enable_bridge_netfilter(root, load)
    with pytest.raises(EnvironmentFailure, match="br_netfilter"):
        enable_bridge_netfilter(tmp_path / "never", lambda: None)


def test_a_sysctl_that_cannot_be_set_does_not_skip_the_other(tmp_path: Path) -> None:
    (tmp_path / BRIDGE_SYSCTLS[1]).write_text("0\n")
    assert not enable_bridge_netfilter(tmp_path)
    assert (tmp_path / BRIDGE_SYSCTLS[1]).read_text() == "1"
