"""Pebble stands in for Let's Encrypt. It runs on the machine `internet`, and uses that machine's resolver."""

import json
import tarfile
from collections.abc import Iterator
from contextlib import contextmanager
from io import BytesIO
from pathlib import Path

from tests.lab.busybox import rootfs_with
from tests.lab.wan.underlay import INTERNET_IP, WanUnderlay
from tests.sites.proxies import TRAEFIK

PROGRAMS = ("pebble", "openssl", "curl")
API = f"{INTERNET_IP}:14000"
MANAGEMENT_API = f"{INTERNET_IP}:15000"
ROOT_CERTIFICATE = "/run/acme-root.pem"
CURL = f"curl -sS --noproxy '*' --cacert {ROOT_CERTIFICATE}"
"""Accepts only the certificates that Pebble has issued."""
CREATE_API_CERTIFICATE = (
    "openssl req -x509 -newkey ec -pkeyopt ec_paramgen_curve:P-256 -nodes -keyout api.key -out api.pem "
    f"-subj /CN=pebble -addext subjectAltName=IP:{INTERNET_IP}"
)
CONFIGURATION = {
    "listenAddress": API,
    "managementListenAddress": MANAGEMENT_API,
    "certificate": "api.pem",
    "privateKey": "api.key",
    "httpPort": 80,
    "tlsPort": 443,
}
NO_RANDOM_BEHAVIOUR = "PEBBLE_VA_NOSLEEP=1 PEBBLE_WFE_NONCEREJECT=0 PEBBLE_AUTHZREUSE=0"
SERVE = f"{NO_RANDOM_BEHAVIOUR} exec pebble -config pebble.json > log 2>&1"
FETCH_ROOT = f"curl -fs -m20 --noproxy '*' --cacert api.pem https://{MANAGEMENT_API}/roots/0"
ACME_OPTIONS = (f"caServer=https://{API}/dir", "caCertificates=/api.pem", "keyType=EC256")
TRAEFIK_ENTRYPOINT = "ENTRYPOINT " + json.dumps(
    ["traefik", *(f"--certificatesresolvers.le.acme.{option}" for option in ACME_OPTIONS)]
)
"""Points the resolver `le` of the examples to Pebble, so that their Compose files run unchanged."""


def prepare_directory(directory: Path) -> str:
    """Create the directory for `SERVE` and `FETCH_ROOT`; return the command that adds the certificate of the API."""
    directory.mkdir()
    (directory / "pebble.json").write_text(json.dumps({"pebble": CONFIGURATION}))
    return f"cd {directory} && {CREATE_API_CERTIFICATE}"


def traefik_rootfs(api_certificate: Path) -> bytes:
    """Return the files of the image for `TRAEFIK_ENTRYPOINT`."""
    files = BytesIO(rootfs_with(TRAEFIK))
    with tarfile.open(fileobj=files, mode="a") as archive:
        archive.add(api_certificate, "api.pem")
    return files.getvalue()


class CertificateAuthority:
    """Pebble, with its files in a new directory."""

    def __init__(self, underlay: WanUnderlay, directory: Path) -> None:
        self._underlay = underlay
        self._directory = directory
        self.api_certificate = directory / "api.pem"
        underlay.succeed("internet", prepare_directory(directory))

    @contextmanager
    def running(self, *clients: str) -> Iterator[None]:
        """Run Pebble while the block runs, and give these machines its root certificate."""
        serve, fetch = (f"cd {self._directory} && {command}" for command in (SERVE, FETCH_ROOT))
        with self._underlay.running("internet", serve):
            root = self._underlay.until(lambda: self._underlay.run("internet", fetch).stdout, bool, "Pebble is down")
            for client in clients:
                self._underlay.succeed(client, f"cat > {ROOT_CERTIFICATE}", root)
            yield

    def read_log(self) -> str:
        return (self._directory / "log").read_text()
