"""Every file that an option names has a size limit, and a pipe never blocks a program."""

import os
from collections.abc import Callable, Iterator
from pathlib import Path

import pytest

from weave.cli.containers.attach import rewrite_hosts_file
from weave.cli.containers.plugin_file import read_cni_config_file
from weave.cli.policy.manifests import read_manifest_bytes
from weave.config.settings import parse_settings
from weave.errors import WeaveError
from weave.kube.config import ApiConfig, discover_config
from weave.kube.connection import Credentials
from weave.kube.node import files as agent_files
from weave.system import text_files
from weave.system.text_files import FileReadLimitError, read_file

READERS: dict[str, Callable[[Path], object]] = {
    "--password-file": lambda path: parse_settings([f"--password-file={path}"], {}),
    "--accept-password-file": lambda path: parse_settings(["--password=x", f"--accept-password-file={path}"], {}),
    "--ui-token-file": lambda path: parse_settings([f"--ui-token-file={path}"], {}),
    "--resolv-conf": lambda path: parse_settings([f"--resolv-conf={path}"], {}),
    "--bgp": lambda path: parse_settings(["--bgp-as=64512", f"--bgp=192.0.2.1,as=64513,password-file={path}"], {}),
    "attach --plugin": read_cni_config_file,
    "attach --hosts-file": lambda path: rewrite_hosts_file(str(path), [], [], []),
    "policy FILE": lambda path: read_manifest_bytes([path]),
    "--kubeconfig": lambda path: discover_config({}, path),
    "tokenFile of a kubeconfig": lambda path: Credentials(ApiConfig("https://127.0.0.1", None, path)).headers(),
    "--accept-file and --cni-source": agent_files.read_file,
}


@pytest.fixture(autouse=True)
def _short_waits(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(text_files, "WRITER_WAIT_S", 0.001)


@pytest.fixture
def fifo(tmp_path: Path) -> Path:
    os.mkfifo(tmp_path / "fifo")
    return tmp_path / "fifo"


@pytest.fixture
def stalled_fifo(fifo: Path) -> Iterator[Path]:
    writer = os.open(fifo, os.O_RDWR)
    os.write(writer, b"the beginning")
    yield fifo
    os.close(writer)


@pytest.mark.parametrize("option", READERS)
def test_an_endless_file_is_refused(option: str) -> None:
    with pytest.raises(WeaveError, match=r"/dev/zero.* is larger than \d+ bytes, which is the limit"):
        READERS[option](Path("/dev/zero"))


@pytest.mark.parametrize("option", READERS)
def test_a_fifo_without_a_writer_is_refused(option: str, fifo: Path) -> None:
    with pytest.raises(WeaveError, match=f"{fifo}.* is a pipe"):
        READERS[option](fifo)


def test_a_stalled_pipe_times_out(stalled_fifo: Path, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(text_files, "PIPE_DEADLINE_S", 0.005)
    with pytest.raises(FileReadLimitError, match="did not arrive"):
        read_file(stalled_fifo, 100, allow_pipe=True)


def test_a_password_is_read_from_a_process_substitution() -> None:
    reader, writer = os.pipe()
    os.write(writer, b"secret\n")
    os.close(writer)
    with open(reader):
        assert parse_settings([f"--password-file=/dev/fd/{reader}"], {}).passwords == ("secret",)


def test_a_file_may_be_as_large_as_the_limit(tmp_path: Path) -> None:
    path = tmp_path / "file"
    path.write_bytes(b"x" * 100_000)
    assert len(read_file(path, 100_000)) == 100_000
    with pytest.raises(FileReadLimitError):
        read_file(path, 99_999)
