"""`weave ps` on a terminal."""

from tests.unit.api.fake import report
from weave.api.networks import NetworkReport
from weave.cli.status.containers import render_containers
from weave.cli.tables import Terminal


def test_the_table_shows_names_and_networks() -> None:
    state = report()
    assert state["DNS"] is not None
    state["DNS"]["Entries"] = [
        {
            "Hostname": "db.weave.local.",
            "Origin": state["Router"]["Name"],
            "ContainerID": "c1",
            "Address": "10.40.1.2",
            "Reachable": True,
        }
    ]
    networks = [
        NetworkReport(Name="shop_back", Subnets=["10.40.1.0/24"], Scope="global", Hosts=[state["Router"]["NickName"]])
    ]
    rows = [
        {"container": container, "interface": "eth0", "mac": "", "addresses": [address], "runtime_network": network}
        for container, address, network in (("c1", "10.40.1.2/24", "docker:7"), ("c2", "10.32.0.2/12", "podman/m"))
    ]
    assert [line.split() for line in render_containers(rows, state, networks, Terminal())[1:]] == [
        ["c1", "db", "shop_back", "eth0", "10.40.1.2/24"],
        ["c2", "m", "eth0", "10.32.0.2/12"],
    ]
