"""The state of every release opens whole.

`archives/COMMIT.tar.xz` has the state directories of the hosts of a lab that ran that release, and what it printed:

    h1.weave.db, h1.weave.db.*, h1.npc.*    the state file and its side files
    h1.tables.txt                           sqlite3 weave.db 'SELECT tab, count(*) FROM entry GROUP BY tab'
    h1.PART.txt, h1.PART.json               the output of a command or a route, which the test of that part names

Some outputs omit Docker's containers. The keys and passwords are of those labs alone.
"""

import json
import re
import tarfile
import tempfile
from functools import cache
from pathlib import Path

import pytest
import trio

from store import Delete, open_store
from tests.lab.releases import LAST_RELEASE
from tests.unit.released.loader import LoadedState, load_state
from weave.controllers.peer_state import StateFileOrigin
from weave.features.flows.history import HistoryEntry
from weave.features.notify.gossip import Incident, Receiver
from weave.mesh import channels

RANGES = ("10.32.0.0/12", "fd00:32::/64")
JOINED_RANGES = ("10.48.0.0/13", "fd00:32:0:1::/64")
JOINED_HOSTS = {("8397dc9", "h3"), ("66ec85b", "h3")}
"""These hosts are of another cluster than h1."""
BACKUPS = {("3fd32a9", "h3"), ("80f6454", "h1"), ("80f6454", "h2"), ("8376374", "h1"), ("8376374", "h2")}
"""These state files were copied without their side files."""
LEARNED_FROM_PEERS = {("da07c15", "h2.ipam.txt"), ("7845a60", "h3.password.txt")}
"""These hosts were off during a change, so they printed what only the state files of their peers have."""
DELETED_BY_MIGRATION = "router.containers_format"


def read_archive(path: Path) -> dict[str, bytes]:
    with tarfile.open(path) as archive:
        return {member.name: archive.extractfile(member).read() for member in archive}


ARCHIVES = {
    path.name.partition(".")[0]: read_archive(path) for path in sorted(Path(__file__).with_name("archives").iterdir())
}


def hosts_with(part: str) -> list[tuple[str, str]]:
    return [(release, name[:2]) for release, files in ARCHIVES.items() for name in files if name[3:] == part]


def for_each(part: str) -> pytest.MarkDecorator:
    """Run a test for each host of which a release has recorded this part."""
    hosts = [
        (release, host) for release, host in hosts_with(part) if (release, f"{host}.{part}") not in LEARNED_FROM_PEERS
    ]
    assert hosts, part
    cases = [(release, host, ARCHIVES[release][f"{host}.{part}"].decode()) for release, host in hosts]
    return pytest.mark.parametrize(("release", "host", "printed"), cases, ids=map("-".join, hosts))


def unpack_state(release: str, host: str, directory: Path) -> Path:
    for name, content in ARCHIVES[release].items():
        if name.startswith((f"{host}.weave.db", f"{host}.npc.")):
            (directory / name[3:]).touch(0o600)
            (directory / name[3:]).write_bytes(content)
    return directory / "weave.db"


@cache
def state_of(release: str, host: str) -> LoadedState:
    with tempfile.TemporaryDirectory() as directory:
        ranges = JOINED_RANGES if (release, host) in JOINED_HOSTS else RANGES
        return load_state(unpack_state(release, host, Path(directory)), ranges)


def cluster_states(release: str, host: str) -> list[LoadedState]:
    """Return the states of all hosts of a host's cluster."""
    hosts = [other for other in hosts_with("weave.db") if other[0] == release]
    return [state_of(*other) for other in hosts if (other in JOINED_HOSTS) == ((release, host) in JOINED_HOSTS)]


def first_table(printed: str) -> list[list[str]]:
    """Return the cells of the first table of an output, without its heading."""
    return [line.split() for line in printed.partition("\n\n")[0].splitlines()[1:]]


def recorded_row_counts(printed: str) -> dict[str, int]:
    rows = (line.split("|") for line in printed.splitlines())
    return {table: int(count) for table, count in rows if table != DELETED_BY_MIGRATION}


def test_the_last_release_has_an_archive() -> None:
    assert LAST_RELEASE in ARCHIVES


@for_each("tables.txt")
def test_every_row_is_loaded(release: str, host: str, printed: str) -> None:
    assert state_of(release, host).row_counts() == recorded_row_counts(printed)


def test_a_missing_row_of_any_table_is_noticed(tmp_path: Path) -> None:
    async def delete_first_row(database: Path, table: str) -> None:
        async with open_store(database) as store:
            await store.commit([Delete(table, min(await store.read(table)))])

    recorded = recorded_row_counts(ARCHIVES[LAST_RELEASE]["h1.tables.txt"].decode())
    for table in recorded.keys() - {"ipam.seed", "ipam6.seed"}:  # without these rows, the loader raises
        database = unpack_state(LAST_RELEASE, "h1", tmp_path)
        trio.run(delete_first_row, database, table)
        assert load_state(database, RANGES).row_counts().get(table, 0) < recorded[table]


@pytest.mark.parametrize(("release", "host"), hosts_with("weave.db"))
def test_identity(release: str, host: str) -> None:
    """Compare with `weave report`, `weave status ipam` and the marker of the last start."""
    files, peer = ARCHIVES[release], state_of(release, host).peer
    printed = {name.decode() for name in re.findall(rb"(\S+)\(%s\)" % host.encode(), files.get("h1.ipam.txt", b""))}
    printed |= {
        files[name].decode().split()[0] for name in files.keys() & {f"{host}.name.txt", f"{host}.weave.db.start"}
    }
    is_backup = (release, host) in BACKUPS
    assert printed == {peer.identity.public.name}
    assert peer.origin is (StateFileOrigin.RESTORED_OR_COPIED if is_backup else StateFileOrigin.PREVIOUS_START)


@for_each("rows.txt")
def test_inherited_ips(release: str, host: str, printed: str) -> None:
    """Compare with the table and the container of each row."""
    table, container = printed.split()
    assert state_of(release, host).tables[table][container]


@for_each("password.txt")
def test_password(release: str, host: str, printed: str) -> None:
    """Compare with `weave password`."""
    assert state_of(release, host).password == printed.strip()


@for_each("targets.txt")
def test_dial_targets(release: str, host: str, printed: str) -> None:
    """Compare with `weave status targets`. The lab's own hosts were options."""
    stored = {target for target in printed.split() if not re.fullmatch(r"198\.51\.100\.[1-4]", target)}
    assert stored <= set(state_of(release, host).peer.dial_targets) <= set(printed.split())


@for_each("ipam.txt")
def test_ring(release: str, host: str, printed: str) -> None:
    """Compare with `weave status ipam`."""
    owners = [owner for allocator in state_of(release, host).allocators for owner in allocator.view().owners]
    sizes = [(owner.peer, str(owner.size)) for owner in owners]
    assert sorted(sizes) == sorted(re.findall(r"(?m)^\s*([0-9a-f:]{17})\S*\s+(\d+) IPs", printed))


@for_each("held.json")
def test_allocations(release: str, host: str, printed: str) -> None:
    """Compare with `GET /ip`."""
    allocated = {
        (owner, str(address))
        for allocator in state_of(release, host).allocators
        for owner, addresses in allocator.owned().items()
        for address in addresses
    }
    assert allocated >= {(row["containerid"], ip) for row in json.loads(printed)["owned"] for ip in row["addrs"]}


@for_each("ps.txt")
def test_attachments(release: str, host: str, printed: str) -> None:
    """Compare with `weave ps`, without the secondary interfaces."""
    tables = state_of(release, host).tables
    rows = [line.split() for line in printed.splitlines() if "@" not in line]
    stored = [[row.container, row.mac, *map(str, row.addresses)] for row in tables["router.containers"].values()]
    assert sorted(stored) == sorted(row for row in rows if row[0] != "weave:expose")
    assert {*map(str, tables["router.exposed"])} <= {ip for row in rows if row[0] == "weave:expose" for ip in row}


@for_each("dns.txt")
def test_names(release: str, host: str, printed: str) -> None:
    """Compare with `weave status dns`, which lists the names of all hosts and of the services."""
    stored = {
        (entry.fqdn.partition(".weave.")[0], str(entry.address), entry.container)
        for state in cluster_states(release, host)
        for entry in state.tables["router.names"]
    }
    maps = state_of(release, host).maps
    stored |= {(name, str(target), "weave:extern") for name, target in maps[channels.EXTERNAL_NAMES].live_values()}
    for name, service in maps[channels.SERVICES].live_values().items():
        stored |= {(name, str(address.ip), "weave:service") for address in service.addresses}
    assert stored >= {tuple(line.split()[:3]) for line in printed.splitlines()}


@for_each("own-names.json")
def test_names_in_own_domains(release: str, host: str, printed: str) -> None:
    """Compare with `GET /own-name`."""
    names = state_of(release, host).maps[channels.EXTERNAL_NAMES].live_values()
    stored = {(name, str(target)) for name, target in names if name.endswith(".")}
    assert stored == {(f"{row['Name']}.", row["Target"]) for row in json.loads(printed)}


@for_each("networks.txt")
def test_networks(release: str, host: str, printed: str) -> None:
    """Compare with `weave network ls`, which lists the networks of all hosts."""
    networks = [
        network for state in cluster_states(release, host) for network in state.tables["router.networks"].values()
    ]
    stored = {(network.name, ",".join(map(str, network.subnets)) or "common") for network in networks}
    assert stored == {(name, subnets) for name, subnets, *_ in first_table(printed)}


@for_each("services.txt")
def test_services(release: str, host: str, printed: str) -> None:
    """Compare with `weave service ls`."""
    stored = [
        [
            name,
            ",".join(str(address.ip) for address in service.addresses),
            ",".join(map(str, service.spec.ports)),
            service.spec.selector,
            str(service.spec.health_check),
            ",".join(["sticky"] * service.spec.is_sticky + ["near"] * service.spec.prefers_local_backends) or "-",
        ]
        for name, service in state_of(release, host).maps[channels.SERVICES].live_values().items()
    ]
    assert sorted(stored) == [row[:6] for row in first_table(printed)]


@for_each("service-list.json")
def test_published_and_forwarded_services(release: str, host: str, printed: str) -> None:
    """Compare with `GET /service`."""
    stored = {
        name: (
            [str(address.ip) for address in service.addresses],
            [*map(str, service.spec.ports)],
            [*map(str, service.external_ips)],
            [*service.spec.publish_hosts],
            [*service.spec.via_hosts],
        )
        for name, service in state_of(release, host).maps[channels.SERVICES].live_values().items()
    }
    assert stored == {
        row["Name"]: (
            row["Addresses"],
            row["Ports"],
            [external["Address"] for external in row["Outside"]],
            row.get("Publish", []),
            row.get("Via", []),
        )
        for row in json.loads(printed)
    }


@for_each("egress.txt")
def test_egress_ips(release: str, host: str, printed: str) -> None:
    """Compare with `weave egress ls`."""
    rules = state_of(release, host).maps[channels.EGRESS].live_values()
    stored = [[str(address), ",".join(selector.text for selector in rule.selectors)] for address, rule in rules.items()]
    assert stored == [row[:2] for row in first_table(printed)]


@for_each("egress-list.json")
def test_egress_through_a_host(release: str, host: str, printed: str) -> None:
    """Compare with `GET /egress`."""
    rules = state_of(release, host).maps[channels.EGRESS].live_values().values()
    stored = [(rule.via_host, [selector.text for selector in rule.selectors]) for rule in rules]
    assert stored == [(row["Via"], row["From"]) for row in json.loads(printed)]


@for_each("policy-set.json")
def test_policies(release: str, host: str, printed: str) -> None:
    """Compare with `GET /policy/set`."""
    replica, report = state_of(release, host).policies, json.loads(printed)
    stored = {
        name: [(edit.manifest, edit.author.host, edit.time) for edit in (edits[0], *replica.policies.lost_edits(name))]
        for name, edits in replica.policies.edits.items()
        if edits[0].manifest is not None
    }
    assert stored == {
        row["Name"]: [(edit["Manifest"], edit["Host"], edit["Time"]) for edit in (row, *row["LostEdits"])]
        for row in report["Objects"]
    }
    assert (replica.policies.version, replica.is_complete) == (report["Version"], report["Complete"])
    assert replica.local.manifests == report.get("LocalPolicies", {})


@for_each("sites.json")
def test_sites(release: str, host: str, printed: str) -> None:
    """Compare with `GET /sites`."""
    report = json.loads(printed)
    settings = state_of(release, host).maps[channels.SITES].live_values()
    assert {key: [*arguments] for key, arguments in settings.items() if key[0] not in ("claim", "reserve")} == {
        **{("proxy", proxy["Workload"]): [proxy["Type"]] for proxy in report["Proxies"]},
        **{("allow", workload): [] for workload in report["Allowed"]},
        **{("share", name): projects for name, projects in report.get("Shared", {}).items()},
        **{("domain", domain["Name"]): domain["LAN"] for domain in report["Domains"]},
        **{("upstream", domain["Name"]): domain["Upstreams"] for domain in report["Domains"] if "Upstreams" in domain},
    }


@for_each("notify.json")
def test_receivers_and_incidents(release: str, host: str, printed: str) -> None:
    """Compare with `weave notify ls --show-urls --json`."""
    entries = state_of(release, host).maps[channels.NOTIFY].live_values()
    incidents = [entry for entry in entries.values() if isinstance(entry, Incident)]
    stored = {
        name: (entry.format, entry.url, sorted(fault.display_name for fault in incidents if fault.receiver == name))
        for (_, name), entry in entries.items()
        if isinstance(entry, Receiver)
    }
    receivers = json.loads(printed)["Receivers"]
    assert stored == {row["Name"]: (row["Format"], row["URL"], row["Incidents"]) for row in receivers}


@for_each("flows.txt")
def test_flows(release: str, host: str, printed: str) -> None:
    """Compare with `weave flows`, which lists the flows of all hosts. Denied flows are not stored."""
    stored = {
        (flow.client["Name"], flow.dns_name or flow.server["Name"], f"{flow.port}/{flow.protocol}")
        for state in cluster_states(release, host)
        for flow in state.flows
        if isinstance(flow, HistoryEntry)
    }
    assert stored == {tuple(row[:3]) for row in first_table(printed) if "denied" not in row}
