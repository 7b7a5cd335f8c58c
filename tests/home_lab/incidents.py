"""Mistakes and faults of an ordinary home lab. Each function causes one, checks weave's response, and undoes it."""

from ipaddress import IPv4Network, ip_address, ip_network

from tests.home_lab.deployment import ALBUM
from tests.home_lab.operator import Operator
from tests.home_lab.traffic import curl
from tests.lab.wan.underlay import LAN_MACHINES, SITE_GATEWAY
from tests.programs import PROJECT
from weave.lab import kernel

DROP_FORWARDED = "add table inet fw; add chain inet fw forward { type filter hook forward priority 0; policy drop; }"
DROP_TOO_BIG = """table ip gateway {
  chain output { type filter hook output priority 0; icmp type destination-unreachable drop; }
}
flush chain ip gateway forward"""
"""The gateway neither clamps the MSS nor reports that a packet is too large."""
RUN = "docker run -d --init --network=proxy --volume=/srv/www:/www:ro"
SERVER = "busybox httpd -f -p 8080 -h /www"
NEW_PROJECT = """
services:
  app: {{image: busybox, command: sleep 1d, init: true}}
networks:
  default: {{driver: weave, {ipam}}}
"""


def mislabel_site(operator: Operator) -> None:
    edit_port = "cd home-lab/notes; sed -i 's/port: {}$/port: {}/' compose.yaml; docker compose up -d"
    with operator.downtime():
        operator.on("home1", edit_port.format(8080, 80))
        operator.expect_failure_reported("vps", "site-probe-failed", after_s=2)
        operator.on("home1", edit_port.format(80, 8080))


def misconfigure_firewall(operator: Operator) -> None:
    with operator.downtime():
        operator.on("office1", f"nft '{DROP_FORWARDED}'")
        operator.expect_failure_reported("home1", "firewall-drops-routed", after_s=5)
        operator.on("office1", "nft delete table inet fw")


def stop_database(operator: Operator) -> None:
    """While the database of `notes` is stopped, its name resolves to another project's container, as in Docker."""
    labels = "--label=com.docker.compose.project=wiki --label=com.docker.compose.service=db"
    operator.on("home1", f"{RUN} --name=wiki-db --network-alias=db {labels} {SERVER}")
    with operator.downtime():
        operator.on("office1", "docker stop notes-db-1")
        operator.expect_failure_reported("home1", "dns-other-project", after_s=1, path=("notes-web-1", "db"))
        operator.on("office1", "docker start notes-db-1")
    operator.on("home1", "docker rm --force wiki-db")


def start_site_after_expose(operator: Operator) -> None:
    """The container uses the weave bridge as its gateway, so Docker does not list its exposed port."""
    site = "--name=wiki --expose=8080 --label=weave.site=wiki.home.example.com"
    operator.on("office1", f"weave expose; {RUN} {site} {SERVER}")
    _wait_for_laptop(operator, "https://wiki.home.example.com/", is_served=True)
    operator.on("office1", "docker rm --force wiki; weave hide")


def quarantine_published_container(operator: Operator) -> None:
    suspect, control = (f"http://{LAN_MACHINES['home']['home1']}:{port}/" for port in (8081, 8082))
    operator.on("home1", f"{RUN} --name=suspect --publish=8081:8080 --label=quarantine=true {SERVER}")
    operator.on("home1", f"{RUN} --name=control --publish=8082:8080 {SERVER}")
    _wait_for_laptop(operator, suspect, is_served=True)
    operator.on(
        "vps",
        "cat > q.yaml; weave policy apply --watch=1s q.yaml",
        (PROJECT / "examples/policy/quarantine.yaml").read_text(),
    )
    _wait_for_laptop(operator, suspect, is_served=False)
    _wait_for_laptop(operator, control, is_served=True)
    operator.on("vps", "weave policy rm --all")
    _wait_for_laptop(operator, suspect, is_served=True)
    operator.on("home1", "docker rm --force suspect control")


def break_path_mtu_discovery(operator: Operator) -> None:
    """The check measures the path MTU with pings. It can only warn for `feeds`, whose egress label denies pings."""
    nft = kernel.inside(operator.lab.underlay.netns("office"), "nft", "-f", "-")
    kernel.run(*nft, stdin=DROP_TOO_BIG)
    for client, code in (("notes-db-1", "mtu-black-hole"), ("feeds-reader-1", "downloads-not-tested")):
        operator.expect_failure_reported("office1", code, after_s=0, path=(client, "example.org", "tcp/80"))
    kernel.run(*nft, stdin=f"delete table ip gateway\n{SITE_GATEWAY}")


def start_project_without_owner(operator: Operator) -> None:
    """Only the owner of an explicit subnet can grant its IPs. The refusal names that host, and its fix works."""
    subnet = _find_unused_subnet(operator, owner="home2")
    write_file = "mkdir -p {0}; cat > {0}/compose.yaml"
    ipam = f"ipam: {{driver: host-local, config: [{{subnet: {subnet}}}]}}"
    operator.on("home1", write_file.format("explicit"), NEW_PROJECT.format(ipam=ipam))
    operator.on("home1", write_file.format("automatic"), NEW_PROJECT.format(ipam=""))
    operator.lab.cut_power("home2")
    refused = operator.lab.hosts["home1"].run("cd explicit; docker compose up -d")
    assert refused.returncode != 0
    assert "unreachable hosts (home2)" in refused.stderr, refused.stderr
    operator.expect_failure_reported("home1", "subnet-owners-unreachable", after_s=0)
    operator.on("home1", "cd automatic; docker compose create")
    operator.lab.underlay.until(
        lambda: operator.lab.hosts["home1"].run("docker network inspect -f {{.IPAM.Driver}} automatic_default").stdout,
        "weave\n".__eq__,
        "weave does not recreate the network",
    )
    operator.on("home1", "cd automatic; docker compose up -d")
    operator.lab.power_on("home2")
    operator.on("home1", "cd explicit; docker compose up -d")
    operator.on("home1", "for project in explicit automatic; do (cd $project; docker compose down); done")


def _find_unused_subnet(operator: Operator, owner: str) -> IPv4Network:
    """Return the /24 in the middle of a host's largest block. The ends of a block may be in a project's subnet."""
    entries = operator.lab.query(owner, "report")["IPAM"]["Entries"]
    block = max((row for row in entries if row["Nickname"] == owner), key=lambda row: row["Size"])
    return ip_network(f"{ip_address(block['Token']) + block['Size'] // 2}/24", strict=False)


def _wait_for_laptop(operator: Operator, url: str, *, is_served: bool) -> None:
    underlay = operator.lab.underlay
    underlay.until(
        lambda: underlay.run("laptop", curl(url, ALBUM)),
        lambda done: (done.returncode == 0) == is_served,
        f"{url} is {'not' if is_served else 'still'} served",
    )
