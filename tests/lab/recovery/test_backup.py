"""The guide's recipe for the loss of all hosts, with copies of `weave.db` from running routers."""

import json
import shutil
import sqlite3
from contextlib import closing
from functools import partial
from pathlib import Path

from tests.lab.world import LAB, World, names_of, own_name, view_of, world

pytestmark = LAB
HOSTS = ("h1", "h2")


def copy_has_last_change(database: Path, copy: Path) -> bool:
    shutil.copy(database, copy)
    try:
        with closing(sqlite3.connect(copy)) as connection:
            is_intact = connection.execute("PRAGMA quick_check").fetchall() == [("ok",)]
            is_sealed = connection.execute("SELECT count(*) = (SELECT entries FROM seal) FROM entry").fetchone()[0]
    except sqlite3.DatabaseError:  # the copy was made during a checkpoint
        return False
    content = copy.read_bytes()
    return is_intact and is_sealed and b"printer" in content and content == database.read_bytes()


def configuration(net: World, host: str) -> tuple[object, ...]:
    report = net.report(host)
    services = [(row["Name"], row["Addresses"]) for row in json.loads(net.weave(host, "service", "ls", "--json"))]
    return own_name(report), view_of(report)["ring"], names_of(report).get("printer"), services


def test_a_network_is_restored_from_copies_of_running_routers(tmp_path: Path) -> None:
    with world("backup", 2) as net:
        net.weave("h1", "service", "add", "shop", "80", "--of=db")
        net.until(lambda: configuration(net, "h1")[1:] == configuration(net, "h2")[1:], bool, "the hosts differ", 60)
        net.weave("h1", "dns", "add", "192.0.2.7", "-h", "printer")
        for host in HOSTS:
            copy = partial(copy_has_last_change, net.lab.state_dir(host) / "weave.db", tmp_path / host)
            net.until(copy, bool, f"a copy of {host}'s state file lacks the last change", 60)
        before = [configuration(net, host) for host in HOSTS]

        for host in HOSTS:
            net.lab.reboot(host, start=False)
            shutil.rmtree(net.lab.state_dir(host))
        for host in HOSTS:
            net.lab.state_dir(host).mkdir(mode=0o700)
            shutil.copy(tmp_path / host, net.lab.state_dir(host) / "weave.db")
            net.lab.start(host)

        net.connected(*HOSTS, deadline_s=90)
        net.until(lambda: [configuration(net, host) for host in HOSTS], before.__eq__, "the network differs", 60)
        net.container("h1", "client")
        server = net.container("h2", "server")
        net.until(lambda: net.reaches("client", server), bool, "new containers are not connected", 60)
