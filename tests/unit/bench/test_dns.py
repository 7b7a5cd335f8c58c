import os
import socketserver
import threading
from contextlib import contextmanager

import pytest
from dnslib import RCODE, RR, A, DNSRecord

from bench.dns.containers import compare_drivers
from bench.dns.server import HOST, NAMES, NOT_SATURATED, Clients, Sample, compare
from bench.framework.harness import CannotMeasure

pytestmark = [pytest.mark.slow, pytest.mark.needs("cc", "taskset")]


@pytest.fixture(scope="module")
def clients(tmp_path_factory):
    return Clients.build(tmp_path_factory.mktemp("dns"), sorted(os.sched_getaffinity(0)))


@contextmanager
def server(rcode=RCODE.NOERROR, answers=1):
    """Yield the port of a DNS server, and the list of the names that it was asked for."""
    names = []

    def answer(request, client, _server):
        data, sock = request
        reply = DNSRecord.parse(data).reply()
        names.append(str(reply.q.qname).rstrip("."))
        reply.header.rcode = rcode
        reply.add_answer(*[RR(reply.q.qname, rdata=A("192.0.2.1"))] * answers)
        sock.sendto(reply.pack(), client)

    with socketserver.UDPServer((HOST, 0), answer) as udp:
        threading.Thread(target=udp.serve_forever, args=(0.01,)).start()
        try:
            yield udp.server_address[1], names
        finally:
            udp.shutdown()


def test_the_server_receives_single_queries_and_each_reply_is_counted(clients):
    with server() as (port, names):
        replies, _elapsed_s = clients.saturate(port, 0.1)
    assert replies == len(names)
    assert names[:100] == list(NAMES)[:100]


@pytest.mark.parametrize(("rcode", "answers"), [(RCODE.SERVFAIL, 1), (RCODE.NOERROR, 0)])
def test_a_reply_without_an_address_fails_the_measurement(clients, rcode, answers):
    with server(rcode, answers) as (port, _names), pytest.raises(CannotMeasure, match="exactly one answer"):
        clients.saturate(port, 0.1)


@pytest.mark.parametrize(("cpu_percent", "is_unreliable"), [(99, False), (60, True)])
def test_a_rival_that_was_not_saturated_is_reported(cpu_percent, is_unreliable):
    saturated = [Sample(1000, 99, 1000, 50)]
    samples = {"weave": saturated, "dnsmasq": saturated, "unbound": [Sample(500, cpu_percent, 500, 50)]}
    assert (NOT_SATURATED in compare(samples, "").notes) is is_unreliable


def test_each_kind_of_name_gets_the_median_of_the_rounds_ratios():
    durations = {"weave": [110, 220, 900], "bridge": [100, 200, 100]}
    verdicts = compare_drivers("dns", {"project": durations, "public": durations}, "").verdicts
    assert [(verdict.value, verdict.is_met) for verdict in verdicts] == [(1.1, False), (1.1, True)]
