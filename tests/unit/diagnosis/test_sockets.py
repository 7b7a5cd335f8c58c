"""Which packets reach a socket that waits for some."""

from ipaddress import ip_address

import pytest

from tests.unit.diagnosis.hosts import HOST1
from weave.api.diagnosis.severity import severity_of
from weave.diagnosis.facts import ListeningSocket
from weave.diagnosis.findings.containers import stuck_recv_queue_finding
from weave.diagnosis.gather import kernel
from weave.diagnosis.gather.kernel import parse_v6_only_ports
from weave.diagnosis.gather.probes import split_port_range

LISTED = """udp UNCONN 0 0 *:9 *:* ino:1 sk:1 cgroup:/ v6only:0 <->
tcp LISTEN 0 5 [::]:80 [::]:* ino:2 sk:2 cgroup:/ v6only:1 <->
"""


def test_sockets_that_serve_ipv6_alone_are_read() -> None:
    assert parse_v6_only_ports(LISTED) == {("tcp", 80)}


@pytest.mark.parametrize(
    ("at", "is_v6_only", "address", "serves"),
    [
        ("0.0.0.0", False, "10.32.0.1", True),
        ("127.0.0.1", False, "10.32.0.1", False),
        ("::", False, "10.32.0.1", True),
        ("::", True, "10.32.0.1", False),
        ("::", True, "fd00::1", True),
        ("0.0.0.0", False, "fd00::1", False),
    ],
)
def test_a_socket_serves_its_address(at: str, is_v6_only: bool, address: str, serves: bool) -> None:
    socket = ListeningSocket("tcp", ip_address(at), 80, is_v6_only=is_v6_only)
    assert socket.serves_address(ip_address(address)) == serves


@pytest.mark.parametrize(
    ("protocol", "at", "is_elsewhere"),
    [("tcp", "127.0.0.1", True), ("tcp", "0.0.0.0", False), ("tcp", "127.0.0.11", False), ("udp", "127.0.0.1", False)],
)
def test_only_tcp_servers_of_applications_count_as_bound_elsewhere(protocol: str, at: str, is_elsewhere: bool) -> None:
    assert (
        ListeningSocket(protocol, ip_address(at), 5432).is_tcp_bound_to_other_ip(ip_address("10.32.0.1"))
        == is_elsewhere
    )


def test_the_probes_share_the_ephemeral_ports_unless_there_are_few() -> None:
    assert split_port_range(range(30000, 60000), 3) == [range(30000, 40000), range(40000, 50000), range(50000, 60000)]
    assert split_port_range(range(30000, 30010), 2) == [range(30000, 30010)] * 2


def row(state: str, *, queue: int = 0, inode: int = 0, client: int = 0, drops: int = 0) -> str:
    return f"0: 00000000:0050 0100200A:{client:04X} {state} 0:{queue:08X} 00:0 0 0 0 {inode} 2 0 {drops}"


def accept_queue(*clients: int) -> list[str]:
    return [row("0A", queue=len(clients), inode=7), *(row("01", client=client) for client in clients)]


IDLE_SIBLING = row("0A", inode=8)
FULL, OVERFLOWED = (row("07", queue=200_000, inode=7, drops=drops) for drops in (0, 5))


@pytest.mark.parametrize(
    ("protocol", "samples", "stuck"),
    [
        pytest.param("tcp", [accept_queue(1, 2), accept_queue(1, 2, 3)], [7], id="hung"),
        pytest.param("tcp", [accept_queue(1, 2, 3), accept_queue(2, 3, 4)], [], id="busy"),
        pytest.param("tcp", [*[accept_queue(1, 2)] * 6, accept_queue(2, 3)], [], id="slow"),
        pytest.param("tcp", [[*accept_queue(1, 2), IDLE_SIBLING]], [7], id="hung before sibling"),
        pytest.param("tcp", [[IDLE_SIBLING, *accept_queue(1, 2)]], [7], id="hung after sibling"),
        pytest.param("udp", [[OVERFLOWED]], [7], id="unread"),
        pytest.param("udp", [[FULL]], [], id="backlog without loss"),
        pytest.param("udp", [[OVERFLOWED], [row("07", queue=150_000, inode=7)], [OVERFLOWED]], [], id="refilled"),
    ],
)
def test_a_socket_is_stuck_only_without_progress(
    monkeypatch: pytest.MonkeyPatch, protocol: str, samples: list[list[str]], stuck: list[int]
) -> None:
    tables = iter(samples)

    def read_sockets() -> tuple[ListeningSocket, ...]:
        table = "\n".join(["header", *next(tables, samples[-1])])
        return tuple(kernel.parse_socket_table(table, protocol))

    monkeypatch.setattr(kernel, "_read_proc_sockets", read_sockets)
    monkeypatch.setattr(kernel, "QUEUE_POLL_S", 0)
    assert [listener.inode for listener in kernel.read_listeners() if listener.is_recv_queue_stuck] == stuck


@pytest.mark.parametrize(
    ("client", "is_abandoned"),
    [(row("01", queue=80), False), (row("08", queue=1), False), (row("08", queue=81), True)],
    ids=["waiting", "probe", "timed out"],
)
def test_a_request_is_abandoned_if_its_client_has_sent_data_and_closed(client: str, is_abandoned: bool) -> None:
    [listener] = kernel.parse_socket_table("\n".join(["header", row("0A", queue=2, inode=7), client]), "tcp")
    assert listener.has_abandoned_request == is_abandoned


@pytest.mark.parametrize(("statistics", "count"), [("", 0), ("entries drop early_drop\n9 0a 1\n9 01 1", 11)])
def test_the_conntrack_drops_of_all_cpus_are_added(statistics: str, count: int) -> None:
    assert kernel.parse_conntrack_drop_count(statistics) == count


def accepted(state: str, *queues: int) -> list[str]:
    """Return a listener on port 80, and an accepted connection for each length of a receive queue."""
    rows = [("0A", 0), *((state, queue) for queue in queues)]
    return [
        f"0: 00000000:0050 0100200A:{index:04X} {tcp_state} 00000000:{queue:08X} 00:0 0 0 0 {7 + index} 1"
        for index, (tcp_state, queue) in enumerate(rows)
    ]


@pytest.mark.parametrize(
    ("first", "later", "is_reported"),
    [
        pytest.param(accepted("08", 81, 81, 81), accepted("08", 81, 81, 81, 81), True, id="hung"),
        pytest.param(accepted("08", 81, 81, 81), accepted("08", 41, 81, 81), False, id="reading"),
        pytest.param(accepted("08", 81, 81, 81, 81), accepted("08", 81, 81, 81), False, id="closing"),
        pytest.param(accepted("08", 81, 81), accepted("08", 81, 81), False, id="few"),
        pytest.param(accepted("08", 1, 1, 1), accepted("08", 1, 1, 1), False, id="probes"),
        pytest.param(accepted("01", 80, 80, 80), accepted("01", 80, 80, 80), False, id="clients still wait"),
    ],
)
def test_a_server_that_accepts_but_never_reads_is_a_warning(
    monkeypatch: pytest.MonkeyPatch, first: list[str], later: list[str], is_reported: bool
) -> None:
    tables = iter([first])

    def read_sockets() -> tuple[ListeningSocket, ...]:
        return tuple(kernel.parse_socket_table("\n".join(["header", *next(tables, later)]), "tcp"))

    monkeypatch.setattr(kernel, "_read_proc_sockets", read_sockets)
    monkeypatch.setattr(kernel, "QUEUE_POLL_S", 0)
    findings = [stuck_recv_queue_finding(HOST1, "db", server) for server in kernel.read_listeners() if server.is_stuck]
    assert [(finding.code, severity_of(finding)) for finding in findings] == [
        ("requests-unread", "doubt")
    ] * is_reported
