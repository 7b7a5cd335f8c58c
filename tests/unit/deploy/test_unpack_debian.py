"""scripts/unpack-debian.sh uses neither the keys nor the apt sources of the machine, which may run Ubuntu."""

import hashlib
import subprocess

import pytest

from tests.programs import PROJECT, SEARCH_PATH

MMDEBSTRAP = """#!/bin/sh
while read -r _ option url suite _; do
    keyring=${option#*=}
    echo "$url $suite $(stat -c %a "${keyring%]}") $(sha256sum < "${keyring%]}")"
done
"""


@pytest.mark.parametrize(
    ("mirror", "suites"), [("", ["trixie", "trixie-updates", "trixie-security"]), ("file:/mirror", ["trixie"])]
)
def test_every_source_is_verified_with_a_readable_copy_of_the_project_s_keyring(tmp_path, mirror, suites):
    (tmp_path / "mmdebstrap").write_text(MMDEBSTRAP)
    (tmp_path / "mmdebstrap").chmod(0o755)
    command = [PROJECT / "scripts/unpack-debian.sh", "trixie", "amd64", tmp_path / "root", "base-files"]
    output = subprocess.check_output(command, env={"PATH": f"{tmp_path}:{SEARCH_PATH}", "MIRROR": mirror}, text=True)
    digest = hashlib.sha256((PROJECT / "requirements/debian-archive-keyring.gpg").read_bytes()).hexdigest()
    sources = [line.split() for line in output.splitlines()[1:]]
    assert [source[1:4] for source in sources] == [[suite, "644", digest] for suite in suites]
    assert sources[0][0] == (mirror or "http://deb.debian.org/debian")
