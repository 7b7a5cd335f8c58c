"""The files that `weave attach --plugin` accepts."""

import json
from pathlib import Path

import pytest

from weave.cli.containers.plugin_file import read_cni_config_file
from weave.errors import LocalError

CONFIG = json.dumps({"type": "macvlan"})
DEFINITION = {"kind": "NetworkAttachmentDefinition", "metadata": {"name": "lan"}, "spec": {"config": CONFIG}}
YAML = f"kind: NetworkAttachmentDefinition\nmetadata: {{name: lan}}\nspec:\n  config: '{CONFIG}'\n"


@pytest.mark.parametrize(
    ("content", "name"),
    [
        (CONFIG, "my-net"),
        (f"\ufeff{CONFIG}\r\n", "my-net"),
        ('{"type": "macvlan", "name": "own"}', "own"),
        (json.dumps(DEFINITION), "lan"),
        (YAML, "lan"),
        (f"kind: Pod\n---\n{YAML}---\n", "lan"),
    ],
)
def test_the_network_gets_a_name(tmp_path: Path, content: str, name: str) -> None:
    (tmp_path / "my net.conf").write_text(content)
    assert read_cni_config_file(tmp_path / "my net.conf") == {"type": "macvlan", "name": name}


@pytest.mark.parametrize(
    ("content", "reason"),
    [
        ("{", "is not JSON"),
        ("[]", "exactly one"),
        (f"{YAML}---\n{YAML}", "exactly one"),
        (YAML.replace(CONFIG, ""), "no spec.config"),
        (YAML.replace(CONFIG, "{"), "spec.config in .* is not JSON"),
    ],
)
def test_an_invalid_file_is_refused_with_the_cause(tmp_path: Path, content: str, reason: str) -> None:
    (tmp_path / "lan.conf").write_text(content)
    with pytest.raises(LocalError, match=reason):
        read_cni_config_file(tmp_path / "lan.conf")
