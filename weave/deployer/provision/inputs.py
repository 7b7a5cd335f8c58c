"""Read the inputs of `weave provision`: the files of the release, and what each host has."""

import hashlib
import io
import tarfile
from collections.abc import Sequence
from pathlib import Path

from weave.api.report import Report
from weave.deployer.provision.plan import HostFacts, Release, parse_release
from weave.deployer.ssh import Host
from weave.errors import LocalError
from weave.system.text_files import TextEncodingError, decode_text, read_file

MAX_RELEASE_FILE_BYTES = 256 << 20
"""About ten times the size of a package."""

_READ_FACTS = """
echo "machine=$(uname -m)"
if [ -x /opt/weave/bin/weave ]; then prefix=/opt/weave
elif [ -x /usr/lib/weave/bin/weave ]; then prefix=/usr/lib/weave; echo apt=
elif command -v apt-get >/dev/null && [ -w /usr/lib ]; then prefix=; echo apt=
else prefix=
fi
if [ -n "$prefix" ]; then
    echo "version=$(grep -hs ^__version__ $prefix/lib*/python3*/site-packages/weave/__init__.py | tail -n 1)"
elif command -v weave >/dev/null || [ -S /run/weave/weave.sock ]; then echo foreign=
fi
for runtime in docker podman; do
    if [ -z "$prefix" ] && timeout 20 $runtime container inspect weave >/dev/null; then echo foreign=; fi
done
if [ -d /run/systemd/system ]; then echo systemd=; fi
if systemctl is-active --quiet weave; then echo active=; fi
if [ -e /etc/weave/weave.env ] && { [ -e /etc/weave/started ] || systemctl is-enabled --quiet weave; }; then
    echo configured=
fi
"""


def read_release(directory: Path) -> Release:
    """Read the list of a release's files; raise `LocalError` if it is missing or invalid."""
    text = _read_release_file(directory / "SHA256SUMS")
    try:
        return parse_release(decode_text(text), str(directory))
    except TextEncodingError as exc:
        raise LocalError(f"cannot read {directory}/SHA256SUMS: {exc.strerror}") from exc


def _read_release_file(path: Path) -> bytes:
    try:
        return read_file(path, MAX_RELEASE_FILE_BYTES)
    except OSError as exc:
        raise LocalError(f"cannot read {path}: {exc.strerror}; pass the release's directory with --release") from exc


def pack_files(directory: Path, release: Release, names: Sequence[str]) -> bytes:
    """Return a tar archive of files of the release; raise `LocalError` if a checksum is wrong."""
    buffer = io.BytesIO()
    with tarfile.open(fileobj=buffer, mode="w") as archive:
        for name in names:
            content = _read_release_file(directory / name)
            if release.checksums.get(name) not in (None, hashlib.sha256(content).hexdigest()):
                raise LocalError(f"the checksum of {directory / name} differs from SHA256SUMS; get the file again")
            entry = tarfile.TarInfo(name)
            entry.size = len(content)
            archive.addfile(entry, io.BytesIO(content))
    return buffer.getvalue()


def read_facts(host: Host) -> HostFacts:
    """Return what is installed and running on a host."""
    facts = dict(line.partition("=")[::2] for line in host.read("inspect the host", _READ_FACTS).splitlines())
    report = read_report(host)
    return HostFacts(
        name=host.name,
        machine=facts.get("machine", ""),
        uses_apt="apt" in facts,
        installed_version=facts.get("version", "").partition("=")[2].strip(' "'),
        has_systemd="systemd" in facts,
        is_configured="configured" in facts,
        has_foreign_router="foreign" in facts or (report is not None and "active" not in facts),
        report=report,
    )


def read_report(host: Host) -> Report | None:
    """Return the report of a host's router; None if no router responds."""
    step = "read the router's report"
    result = host.run(step, "weave report")
    return None if result.status else host.parse_json(step, result.stdout)
