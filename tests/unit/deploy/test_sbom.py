"""The SBOM has what Trivy reads: github.com/aquasecurity/trivy, pkg/sbom/io/decode.go."""

import json
import subprocess
import sys

import pytest

from tests.programs import PROJECT


@pytest.mark.parametrize(
    ("field", "source"),
    [("", ["libx", "1:2-3+b1"]), ("Source: x\n", ["x", "1:2-3+b1"]), ("Source: x (2-3)\n", ["x", "2-3"])],
)
def test_a_debian_package_belongs_to_the_operating_system_and_names_its_source(tmp_path, field, source):
    status = tmp_path / "var/lib/dpkg/status.d"
    status.mkdir(parents=True)
    (status / "libx").write_text(f"Package: libx\n{field}Version: 1:2-3+b1\nArchitecture: amd64\n")
    (tmp_path / "etc").mkdir()
    (tmp_path / "etc/debian_version").write_text("13.1\n")
    sbom = json.loads(subprocess.check_output([sys.executable, PROJECT / "deploy/sbom.py", "3.0.0", tmp_path]))
    system, package = sbom["components"]
    assert (system["type"], system["name"], system["version"]) == ("operating-system", "debian", "13.1")
    assert sbom["dependencies"] == [{"ref": system["bom-ref"], "dependsOn": [package["bom-ref"]]}]
    assert [entry["value"] for entry in package["properties"]] == source


def test_the_bundled_interpreter_and_openssl_have_the_names_of_their_advisories(tmp_path):
    for directory in ("var/lib/dpkg/status.d", "etc"):
        (tmp_path / directory).mkdir(parents=True)
    (tmp_path / "etc/debian_version").write_text("13.1\n")
    for package in ("python-3.15.1", "openssl-3.6.5"):
        (tmp_path / "opt/weave/lib/licenses" / package).mkdir(parents=True)
        (tmp_path / "opt/weave/lib/licenses" / package / "SPDX").write_text("Apache-2.0\n")
    sbom = json.loads(subprocess.check_output([sys.executable, PROJECT / "deploy/sbom.py", "4.0.0", tmp_path]))
    assert [component["cpe"] for component in sbom["components"][1:]] == [
        "cpe:2.3:a:openssl:openssl:3.6.5:*:*:*:*:*:*:*",
        "cpe:2.3:a:python:python:3.15.1:*:*:*:*:*:*:*",
    ]
