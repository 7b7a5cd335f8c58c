"""The roles that name a host by nickname follow the host when it is renamed or replaced."""

import signal
import subprocess
import sys

import pytest

from tests.lab.services.egress_probes import OUTSIDE, PORT, probing
from tests.lab.world import LAB, TRUSTED, World, world
from tests.scripts import read_script
from weave.lab import kernel
from weave.lab.names import SWITCH, namespace, underlay_address
from weave.lab.probes import run_in_background

pytestmark = [*LAB, pytest.mark.exhaustive, pytest.mark.timeout(600)]


def restart_as(net: World, host: str, nickname: str) -> None:
    net.lab.kill(host, signal.SIGTERM)
    net.lab.start(host, options=[*TRUSTED, f"--nickname={nickname}"])


def publishes(net: World, number: int) -> bool:
    client = (sys.executable, "-ISc", read_script("tcp/read_once"), str(underlay_address(number)), "25")
    command = kernel.inside(namespace(net.lab.name, SWITCH), *client)
    return subprocess.run(command, capture_output=True, text=True, check=False).stdout.strip() == str(OUTSIDE)


def wait_for_roles(net: World, observer: str, nickname: str) -> None:
    def roles() -> list[str]:
        report = net.report(observer)
        services = report["Services"]
        return [
            *(backend["NickName"] for service in services if "Via" in service for backend in service["Backends"]),
            *(rule["Holder"] for rule in report["Egress"]),
            *(vip["Holder"] for vip in report["Outside"]),
            *(row["State"] for service in services for row in service.get("Published", ())),
        ]

    net.until(roles, [nickname, nickname, nickname, "published"].__eq__, f"{nickname} lacks a role")


def test_a_renamed_host_keeps_its_roles_until_another_host_takes_its_nickname() -> None:
    server = (sys.executable, "-ISc", read_script("tcp/client_address_server"))
    with world("renamed", 2) as net, probing(net) as outside:
        net.container("h2", "web", "--default-route", "--label=app=web")
        vip = (f"--external-ip={underlay_address(200)}", "--prefer-host=h1")
        net.weave("h2", "service", "add", "shop", "80:7000", "--of=web", *vip)
        net.weave("h2", "service", "add", "mail", "25:7000", "--of=web", "--publish=h1")
        net.weave("h2", "service", "add", "nas", str(PORT), f"--to={OUTSIDE}", "--via=h1", "--check=none")
        net.weave("h2", "egress", "add", "--via=h1", "--from=label:app=web")
        with run_in_background(net.lab, "web", *server):
            for nickname in ("edge", "vps"):
                restart_as(net, "h1", nickname)
                wait_for_roles(net, "h2", nickname)
            net.until(lambda: publishes(net, 1), bool, "the renamed host has closed its port")
            net.until(lambda: outside.sees("web"), str(underlay_address(1)).__eq__, "egress does not use that host")

            restart_as(net, "h2", "h1")
            wait_for_roles(net, "h1", "h1")
            net.until(lambda: publishes(net, 2) and not publishes(net, 1), bool, "the port has not moved")

        net.lab.kill("h2", signal.SIGTERM)
        net.lab.cut("h1", "h2")
        net.wait("h1", lambda seen: not seen["Egress"][0]["Holder"], "has got its former nickname again")
