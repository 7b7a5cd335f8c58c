"""The recipe of docs/home-and-vps.md for a private site, with the Compose files of docs/sites.md.

laptop (behind NAT) ══ wg-quick ══ vps: traefik ══ weave ══ office1: web

The laptop's /etc/hosts stands in for the public DNS zone, and Traefik serves its self-signed certificate.
"""

import re
from collections.abc import Iterator
from functools import partial
from textwrap import dedent

import pytest
import yaml

from tests.lab.wan.network import DOCKER_HOSTS, GUIDE, Wan
from tests.lab.wan.underlay import VPS_PUBLIC_IP
from tests.lab.world import LAB
from tests.sites import readme

pytestmark = [
    *LAB,
    pytest.mark.compat,
    pytest.mark.needs("dockerd", "redis-server", "wg-quick", "openssl", "curl"),
    pytest.mark.timeout(600),
]
RECIPE = "Open a private site from a phone"
SECTION = GUIDE.read_text().partition(f"\n## {RECIPE}\n")[2].partition("\n## ")[0]
SITE, TUNNEL_IP = "photos.home.example.com", "10.99.0.1"
HOSTS = {"edge": "vps", "photos": "office1"}
CURL = "curl -sk --noproxy '*' -m 10 -u anna:secret -o /dev/null -w '%{http_code}'"
FETCH_SITE = f"{CURL} https://{SITE}/"
FETCH_AT_PUBLIC_IP = f"{FETCH_SITE} --resolve {SITE}:443:{VPS_PUBLIC_IP}"


def read_documented(pattern: str) -> str:
    [text] = re.findall(pattern, SECTION, re.DOTALL)
    return dedent(text)


def read_projects() -> dict[str, object]:
    edge = yaml.safe_load(readme.TRAEFIK_FILE)
    del edge["services"]["traefik"]["command"][-3:]  # the lab has no DNS provider, so Traefik signs its certificate
    photos = yaml.safe_load(readme.read_yaml_blocks("sites.md", "Add a site")[0])
    photos["services"]["web"]["labels"] |= yaml.safe_load(*readme.read_yaml_blocks(GUIDE.name, RECIPE))
    return {"edge": edge, "photos": photos}


@pytest.fixture(scope="module")
def site(wan: Wan) -> Iterator[None]:
    vps, office = wan.docker["vps"], wan.docker["office1"]
    readme.add_images(traefik=vps, web=office, db=office)
    wan.succeed("vps", "weave sites proxy add edge/traefik")
    login = wan.succeed("office1", "openssl passwd -apr1 secret").strip()
    (office.place / ".env").write_text(f"LOGIN='anna:{login}'\n")
    for name, project in read_projects().items():
        docker = wan.docker[HOSTS[name]]
        docker.create_network("proxy", "--opt", "subnet=own")
        (docker.place / f"{name}.yaml").write_text(yaml.safe_dump(project))
        docker.start_project(name, docker.place / f"{name}.yaml")
    yield
    wan.succeed("vps", "weave sites proxy rm edge/traefik")
    for name, host in HOSTS.items():
        docker = wan.docker[host]
        docker.compose(name, docker.place / f"{name}.yaml", "down", "--timeout=0")
        docker.run("network", "rm", "proxy")
    for host in DOCKER_HOSTS:  # later tests compare the kernel's state
        list_tables = partial(wan.succeed, host, "nft list tables")
        wan.until(list_tables, lambda tables: "weave-npc" not in tables, f"{host} keeps its policy tables")


@pytest.fixture(scope="module")
def tunnel(wan: Wan, site: None) -> Iterator[None]:
    wan.add_machine("laptop")
    wan.succeed("vps", "set -e\n" + read_documented(r"```sh\n(.*?) *```"))
    configuration = wan.succeed("vps", "cat /etc/wireguard/phone.conf")
    wan.succeed("laptop", "umask 077 && cat > /etc/wireguard/phone.conf && wg-quick up phone", configuration)
    wan.succeed("laptop", f"echo {TUNNEL_IP} {SITE} >> /etc/hosts")
    wan.until(lambda: wan.run("laptop", FETCH_SITE).stdout, "200".__eq__, "the laptop does not get the site")
    yield
    wan.succeed("vps", read_documented(r"`(wg-quick down .*?)`"))


@pytest.mark.usefixtures("tunnel")
def test_the_site_is_served_only_through_the_tunnel(wan: Wan) -> None:
    assert wan.run("laptop", FETCH_SITE).stdout == "200"
    for client in ("internet", "laptop"):
        assert wan.run(client, f"{FETCH_AT_PUBLIC_IP} -H 'X-Forwarded-For: 10.99.0.2'").stdout == "403"


@pytest.mark.usefixtures("tunnel")
def test_the_tunnel_disturbs_neither_the_links_nor_the_check(wan: Wan) -> None:
    wan.wait_for_link_modes()
    wan.until(partial(wan.run, "vps", "weave check"), lambda done: done.returncode == 0, "`weave check` fails")
