"""`weave attach` warns if a container cannot resolve weave names."""

from pathlib import Path
from unittest.mock import Mock

import pytest

from weave.cli.containers.resolver_hint import warn_if_not_using_weave_dns
from weave.cli.containers.runtime_files import ResolvedContainer

REPORT = {"DNS": {"SharedAddresses": ["169.254.20.10"]}, "Bridge": {"Addresses": ["10.32.0.1/12"]}}


@pytest.mark.parametrize(
    ("server", "network", "is_warned"),
    [
        ("192.0.2.53", None, True),
        ("127.0.0.11", None, True),
        ("127.0.0.11", "docker:e1", False),
        ("192.0.2.53", "podman/mesh", False),
        ("10.32.0.1", None, False),
        ("169.254.20.10", None, False),
    ],
)
def test_only_a_container_without_weave_dns_gets_the_warning(
    server: str, network: str | None, is_warned: bool, tmp_path: Path, capsys: pytest.CaptureFixture[str]
) -> None:
    (tmp_path / "root/etc").mkdir(parents=True)
    (tmp_path / "root/etc/resolv.conf").write_text(f"nameserver {server}\n")
    values = {"attachments": [{"container": "c", "runtime_network": network}], "report": REPORT}
    warn_if_not_using_weave_dns(
        Mock(request_json=lambda _method, path: values[path]), ResolvedContainer("c", f"{tmp_path}/ns/net")
    )
    assert ("weave dns args" in capsys.readouterr().err) == is_warned
