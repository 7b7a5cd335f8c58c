"""Send DNS queries as a container does: from its network namespace, and with its resolv.conf."""

import errno
import os
import socket
import stat
import time
from collections.abc import Callable, Collection, Iterator, Sequence
from contextlib import contextmanager, suppress
from dataclasses import replace
from pathlib import Path

from weave.diagnosis.findings.names import (
    DnsResponse,
    ResolvConf,
    ResolverFiles,
    expand_search_list,
    has_crlf_nameserver,
    is_dns_enabled_in_nsswitch,
    parse_hosts_file,
    parse_resolv_conf,
)
from weave.diagnosis.gather.probes import set_probe_ttl
from weave.model.addresses import IPAddress, ip_address
from weave.nft.hooks import ADMISSION, DNS_DENIED_SETS
from weave.nft.kernel import host_nftables
from weave.system.linux.procfs import list_pids
from weave.system.readings import read_text
from weave.system.shared_readings import read_once

TIMEOUT_S, AFTER_FAILURE_S = 5.0, 0.5
"""The resolver's default timeout, which outlasts weave DNS's upstream timeout; the timeout after a failure."""
TCP_FALLBACK_S = 1.5
"""The timeout for a TCP connection to a DNS server. It allows for one retransmitted SYN."""
REPEATED_QUERY_S = 2.0
"""The timeout for a query that has already timed out for a client."""
EDNS_BYTES = 1200
"""The UDP payload size that glibc advertises."""
NAMED = Path("/run/netns")
ETC_NETNS = Path("/etc/netns")
"""The directory of per-namespace configuration files, such as NAME/resolv.conf (ip-netns(8))."""
HOSTS_FILE = Path("/etc/hosts")
RESOLVED_DIRECTORY = Path("/run/systemd/resolve")
"""The runtime directory of systemd-resolved, with the socket for nss-resolve(8)."""
_RCODES = {2: "SERVFAIL", 3: "NXDOMAIN", 5: "REFUSED"}

OnBound = Callable[[str, int], None]
"""Receives the protocol and the source port of a query, before its first packet."""


def find_resolver_files(namespace: Path, names: Sequence[str]) -> ResolverFiles | None:
    """Return the resolver's files for a network namespace; None if they cannot be found."""
    roots = [ETC_NETNS / namespace.name] if namespace.parent == NAMED else []
    for root in (*roots, *_find_etc_directories(namespace)):
        with suppress(OSError):
            text = (root / "resolv.conf").read_bytes().decode(errors="replace")
            # `ip netns exec` replaces only those files of /etc that the namespace's directory has.
            hosts = HOSTS_FILE if root in roots and not (root / "hosts").exists() else root / "hosts"
            resolved = RESOLVED_DIRECTORY if root in roots else root.parent / RESOLVED_DIRECTORY.relative_to("/")
            return ResolverFiles(
                parse_resolv_conf(text),
                parse_hosts_file(read_text(hosts), names),
                is_dns_enabled_in_nsswitch(read_text(root / "nsswitch.conf"), has_systemd_resolved=resolved.is_dir()),
                bool((root / "resolv.conf").stat().st_mode & stat.S_IROTH),
                has_crlf_nameserver(text),
            )
    return None


def _find_etc_directories(namespace: Path) -> Iterator[Path]:
    """Yield the directory /etc of each process in a network namespace."""
    with suppress(OSError):
        for pid in _read_pids_by_netns().get(namespace.stat().st_ino, ()):
            yield Path(f"/proc/{pid}/root/etc")


@read_once
def _read_pids_by_netns() -> dict[int, list[int]]:
    pids: dict[int, list[int]] = {}
    for pid in list_pids():
        with suppress(OSError):  # the process has exited
            pids.setdefault(os.stat(f"/proc/{pid}/ns/net").st_ino, []).append(pid)
    return pids


def query_nameserver(
    server: str,
    names: Sequence[str],
    version: int,
    timeout_s: float = TIMEOUT_S,
    options: Collection[str] = (),
    *,
    on_bound: OnBound | None = None,
) -> DnsResponse:
    """Resolve a name with one nameserver, from the network namespace of the calling thread.

    `options` are those of a resolv.conf: `use-vc` selects TCP, and `edns0` allows larger UDP responses.
    """
    kind = socket.SOCK_STREAM if "use-vc" in options else socket.SOCK_DGRAM
    try:
        with _connect_to_nameserver(server, kind, timeout_s, on_bound) as sock:
            if kind == socket.SOCK_STREAM:  # the server may need as long for its answer as over UDP
                sock.settimeout(TIMEOUT_S)
            return query_search_list(server, sock, names, version, uses_edns="edns0" in options)
    except OSError as exc:
        return DnsResponse(
            server, names[0], lookup_error=exc.strerror or str(exc), is_server_unroutable=exc.errno == errno.ENETUNREACH
        )


@contextmanager
def _connect_to_nameserver(
    server: str, kind: socket.SocketKind, timeout_s: float, on_bound: OnBound | None = None
) -> Iterator[socket.socket]:
    with socket.socket(socket.AF_INET6 if ":" in server else socket.AF_INET, kind) as sock:
        sock.settimeout(timeout_s)
        if on_bound is not None:
            set_probe_ttl(sock)
            sock.bind(("", 0))
            on_bound("tcp" if kind == socket.SOCK_STREAM else "udp", sock.getsockname()[1])
        # `connect` ignores the zone in an address such as fe80::1%eth0, unless it gets the scope ID.
        sock.connect(socket.getaddrinfo(server, 53, sock.family, kind, flags=socket.AI_NUMERICHOST)[0][4])
        yield sock


def resolve_as_stub_resolver(
    server: str, conf: ResolvConf, name: str, version: int, *, on_bound: OnBound
) -> DnsResponse:
    """Resolve a name with one nameserver as a stub resolver does: repeat a truncated query over TCP."""
    response = query_nameserver(
        server, expand_search_list(conf, name), version, options=conf.options, on_bound=on_bound
    )
    if response.is_truncated:
        response = query_nameserver(server, [response.name], version, TCP_FALLBACK_S, {"use-vc"}, on_bound=on_bound)
    elif "use-vc" not in conf.options:
        return response
    return replace(response, uses_tcp=True)


def query_search_list(
    server: str, sock: socket.socket, names: Sequence[str], version: int, *, uses_edns: bool = False
) -> DnsResponse:
    """Query each name of the search list until one resolves.

    As in glibc, an error code does not end the search, and the last name is queried even after a timeout.
    """
    response, failure, started = DnsResponse(server, names[0]), None, time.monotonic()
    denied: tuple[str, ...] = ()
    for name in names:
        if response.is_unresponsive and name != names[-1]:
            continue
        response = _send_query(server, sock, name, version, uses_edns=uses_edns)
        if response.addresses or response.is_truncated:
            return replace(response, duration_s=time.monotonic() - started, search_names_without_address=denied)
        if response.lookup_error in ("NXDOMAIN", ""):
            denied += (name,)
        else:
            failure = failure or response
            sock.settimeout(AFTER_FAILURE_S)
    return replace(failure or response, search_names_without_address=denied)


def _exchange_dns_messages(sock: socket.socket, query: bytes) -> Iterator[bytes]:
    """Send a DNS message over UDP or TCP, and yield the messages that arrive."""
    if sock.type == socket.SOCK_DGRAM:
        sock.send(query)
        timeout_s = sock.gettimeout() or TIMEOUT_S
        sock.settimeout(timeout_s / 2)
        try:
            sock.recv(1, socket.MSG_PEEK)
        except TimeoutError:  # resolvers retransmit, so one lost datagram is no failure
            sock.send(query)
        response = sock.recv(4096)
        sock.settimeout(timeout_s)
        while True:
            yield response
            response = sock.recv(4096)
    sock.sendall(len(query).to_bytes(2) + query)
    with sock.makefile("rb") as stream:
        while True:
            yield stream.read(int.from_bytes(stream.read(2)))  # empty at EOF, which is no valid message


def _send_query(server: str, sock: socket.socket, name: str, version: int, *, uses_edns: bool) -> DnsResponse:
    from dnslib import EDNS0, QTYPE, DNSError, DNSRecord

    kind = "A" if version == 4 else "AAAA"
    request, started = DNSRecord.question(name, kind), time.monotonic()
    if uses_edns:
        request.add_ar(EDNS0(udp_len=EDNS_BYTES))
    try:
        replies = map(DNSRecord.parse, _exchange_dns_messages(sock, request.pack()))
        reply = next(reply for reply in replies if reply.header.id == request.header.id)
    except TimeoutError:
        return DnsResponse(server, name, lookup_error=f"timed out after {TIMEOUT_S:g} s")
    except PermissionError as exc:
        return DnsResponse(server, name, lookup_error=exc.strerror or str(exc), is_dropped_by_client_firewall=True)
    except (OSError, DNSError) as exc:
        return DnsResponse(server, name, lookup_error=getattr(exc, "strerror", "") or str(exc))
    addresses = tuple(str(ip_address(str(row.rdata))) for row in reply.rr if row.rtype == getattr(QTYPE, kind))
    failure = "" if addresses else _RCODES.get(reply.header.rcode, "")
    return DnsResponse(server, name, addresses, failure, time.monotonic() - started, is_truncated=bool(reply.header.tc))


def probe_upstream(server: str, name: str) -> DnsResponse | None:
    """Test whether an upstream DNS server responds, from the network namespace of the calling thread.

    Return None if the host has no route to the server, which is normal in an isolated network.
    """
    response = query_nameserver(server, [name], 4)
    if response.is_server_unroutable:
        return None
    return replace(response, lookup_error="") if response.lookup_error == "NXDOMAIN" else response


def is_query_ignored(server: str, name: str, qtype: int) -> bool:
    """Return whether a server sends no response to a query over UDP."""
    from dnslib import DNSQuestion, DNSRecord

    try:
        with _connect_to_nameserver(server, socket.SOCK_DGRAM, REPEATED_QUERY_S) as sock:
            next(_exchange_dns_messages(sock, DNSRecord(q=DNSQuestion(name, qtype)).pack()))
    except OSError:
        return True
    return False


def read_dns_denied_ips() -> set[IPAddress]:
    """Return the IPs of the containers whose egress policies allow no DNS."""
    keys = (key for name in DNS_DENIED_SETS.values() for key in host_nftables().element_keys(ADMISSION, name))
    return set(map(ip_address, keys))


def query_type_name(qtype: int) -> str:
    """Return the name of a DNS record type, such as PTR."""
    from dnslib import QTYPE

    return str(QTYPE.get(qtype))


def is_tcp_fallback_blocked(server: str, name: str, version: int) -> bool:
    """Return whether a server truncates its answer for a name over UDP, and accepts no TCP connection."""
    if not query_nameserver(server, [name], version, TCP_FALLBACK_S).is_truncated:
        return False
    try:
        socket.create_connection((server, 53), TCP_FALLBACK_S).close()
    except OSError:
        return True
    return False
