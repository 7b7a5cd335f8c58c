"""The Compose files of the README and of Traefik, and their images, built from this machine's programs."""

import re
from pathlib import Path
from textwrap import dedent

from tests.lab.busybox import rootfs, rootfs_with
from tests.lab.dockerd import Dockerd
from tests.lab.wan.acme import TRAEFIK_ENTRYPOINT, traefik_rootfs
from tests.programs import PROJECT, package_file
from tests.sites.proxies import TRAEFIK

TEXT = (PROJECT / "README.md").read_text(encoding="utf-8")
[COMPOSE_FILE] = re.findall(r"```yaml\n(.*?)```", TEXT, re.DOTALL)


def read_yaml_blocks(page: str, heading: str) -> list[str]:
    """Return the YAML blocks in a section of a page of the manual."""
    text = (PROJECT / "docs" / page).read_text(encoding="utf-8")
    section = text.partition(f"\n## {heading}\n")[2].partition("\n## ")[0]
    return [dedent(block) for block in re.findall(r"```yaml\n(.*?) *```", section, re.DOTALL)]


TRAEFIK_FILE = (PROJECT / "examples/proxy/compose.yaml").read_text(encoding="utf-8")


def add_images(
    *, traefik: Dockerd, web: Dockerd, db: Dockerd, acme_certificate: Path | None = None, nginx: str = '"serve", "page"'
) -> None:
    """Import the image of each service into the daemon that runs the service. `nginx` is that image's command."""
    assert TRAEFIK.exists(), "Traefik is not installed; run `make proxies`"
    redis = rootfs_with(package_file("/usr/bin/redis-server"))
    if acme_certificate is None:
        _add_image(traefik, "traefik:v3.7", rootfs_with(TRAEFIK), 'ENTRYPOINT ["traefik"]')
    else:
        _add_image(traefik, "traefik:v3.7", traefik_rootfs(acme_certificate), TRAEFIK_ENTRYPOINT)
    _add_image(web, "nginx", rootfs(), f"CMD [{nginx}]")
    _add_image(db, "redis:7", redis, 'CMD ["redis-server", "--protected-mode", "no"]')


def _add_image(daemon: Dockerd, name: str, files: bytes, instruction: str) -> None:
    archive = daemon.place / "image.tar"
    archive.write_bytes(files)
    daemon.run("import", "--change", instruction, str(archive), name)
