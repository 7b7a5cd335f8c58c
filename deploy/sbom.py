"""Print a CycloneDX SBOM of a release: sbom.py VERSION ROOTFS...

The image's root file systems hold every package that a file of the release bundles. The Debian package and the
archive have the same /opt/weave as the image.
"""

import json
import sys
from collections.abc import Iterator
from email.parser import HeaderParser
from importlib.metadata import distributions
from pathlib import Path
from typing import Any
from urllib.parse import quote

CPE_PRODUCTS = {
    "python": "python:python",
    "openssl": "openssl:openssl",
    "libsqlite": "sqlite:sqlite",
    "libffi": "libffi_project:libffi",
    "libzlib": "zlib:zlib",
}


def debian_release(root: Path) -> str:
    """Return the version of Debian, such as 13.1."""
    return (root / "etc/debian_version").read_text().strip()


def debian_packages(root: Path) -> Iterator[dict[str, Any]]:
    """Yield a component for each extracted Debian package."""
    major = debian_release(root).partition(".")[0]
    for file in (root / "var/lib/dpkg/status.d").iterdir():
        fields = HeaderParser().parsestr(file.read_text())
        qualifiers = f"?arch={fields['Architecture']}&distro=debian-{major}"
        properties = source_properties(fields.get("Source", fields["Package"]), fields["Version"])
        yield component("deb/debian", fields["Package"], fields["Version"], qualifiers) | {"properties": properties}


def source_properties(source: str, binary_version: str) -> list[dict[str, str]]:
    """Return Trivy's properties for the field `Source`, which is NAME or NAME (VERSION).

    Debian's advisories name source packages. Without these properties, Trivy would find none for libssl3, for example.
    """
    name, _, version = source.partition(" ")
    return [
        {"name": "aquasecurity:trivy:SrcName", "value": name},
        {"name": "aquasecurity:trivy:SrcVersion", "value": version.strip("()") or binary_version},
    ]


def python_packages(root: Path) -> Iterator[dict[str, Any]]:
    """Yield a component for each of weave's Python dependencies."""
    for package in distributions(path=[str(site) for site in root.glob("opt/weave/lib/python3*/site-packages")]):
        name = package.name.lower().replace("_", "-")
        expression = package.metadata.get("License-Expression")
        licenses = {"licenses": [{"expression": expression}]} if expression else {}
        if name != "weave-network":
            yield component("pypi", name, package.version) | licenses


def interpreter_packages(root: Path) -> Iterator[dict[str, Any]]:
    """Yield a component for CPython and for each of its libraries. Their advisories identify them by CPE."""
    for directory in root.glob("opt/weave/lib/licenses/*"):
        name, _, version = directory.name.rpartition("-")
        cpe = f"cpe:2.3:a:{CPE_PRODUCTS[name]}:{version}:*:*:*:*:*:*:*"
        licenses = [{"expression": (directory / "SPDX").read_text().strip()}]
        yield component("conda", name, version, "?channel=conda-forge") | {"cpe": cpe, "licenses": licenses}


def component(kind: str, name: str, version: str, qualifiers: str = "") -> dict[str, Any]:
    """Return a CycloneDX component with its package URL."""
    purl = f"pkg:{kind}/{quote(name)}@{quote(version)}{qualifiers}"
    return {"type": "library", "bom-ref": purl, "name": name, "version": version, "purl": purl}


def main(version: str, *roots: str) -> None:
    """Write the SBOM to standard output."""
    by_purl = {
        package["purl"]: package
        for root in map(Path, roots)
        for package in (*debian_packages(root), *interpreter_packages(root), *python_packages(root))
    }
    weave = {"type": "application", "name": "weave", "version": version, "licenses": [{"expression": "Apache-2.0"}]}
    debian = {
        "type": "operating-system",
        "bom-ref": "debian",
        "name": "debian",
        "version": debian_release(Path(roots[0])),
    }
    sbom = {
        "bomFormat": "CycloneDX",
        "specVersion": "1.5",
        "version": 1,
        "metadata": {"component": weave},
        "components": [debian, *(by_purl[purl] for purl in sorted(by_purl))],
        "dependencies": [
            {"ref": "debian", "dependsOn": sorted(purl for purl in by_purl if purl.startswith("pkg:deb/"))}
        ],
    }
    json.dump(sbom, sys.stdout, indent=1)


if __name__ == "__main__":
    main(*sys.argv[1:])
