"""The DNS process learns names from a container's replies. A socket pair stands in for the kernel."""

import socket
from collections.abc import Callable, Iterator
from contextlib import ExitStack
from ipaddress import ip_address

import pytest

from tests.unit.controllers.dns.reply_log import dns_reply, logged
from weave.controllers.dns import dns_reply_log
from weave.controllers.dns.dns_reply_log import ReplyLog, take_unsent_names
from weave.dns.answer import ContainerView

API = dns_reply("api.example", "api.example. A 192.0.2.1")


def view(container: str) -> ContainerView:
    return ContainerView(frozenset({""}), bridge_names=frozenset({"db.backend"}), container=container)


class Container:
    def __init__(self, stack: ExitStack, name: str = "web") -> None:
        reader, self.kernel = map(stack.enter_context, socket.socketpair(type=socket.SOCK_DGRAM | socket.SOCK_NONBLOCK))
        self.log = ReplyLog(reader, view(name))

    def receive(self, *replies: bytes) -> Container:
        self.kernel.send(b"".join(map(logged, replies)))
        assert self.log.read_batch()
        return self

    def unsent(self) -> list[tuple[str, ...]]:
        return [(owner, str(ip_address(packed)), *names) for owner, packed, names in self.log.take_unsent()]


@pytest.fixture
def start() -> Iterator[Callable[..., Container]]:
    with ExitStack() as stack:
        yield lambda *args: Container(stack, *args)


def test_the_queried_name_is_recorded_and_not_the_target_of_its_cname(start) -> None:
    records = ("www.example. CNAME edge.cdn.", "edge.cdn. A 192.0.2.1", "edge.cdn. AAAA 2001:db8::1")
    web = start().receive(dns_reply("WWW.Example", *records, "other.example. A 192.0.2.9"))
    assert web.unsent() == [("web", "192.0.2.1", "www.example"), ("web", "2001:db8::1", "www.example")]


@pytest.mark.parametrize("name", ["db", "db.backend", "*.example", "a,b.example", "10.0.0.1", r"\027[2J.example"])
def test_only_the_dotted_names_of_other_hosts_are_recorded(start, name: str) -> None:
    assert start().receive(dns_reply(name, f"{name}. A 192.0.2.1")).unsent() == []


def test_a_name_is_sent_once_to_each_router(start) -> None:
    web = start().receive(API)
    assert (web.unsent(), web.unsent()) == ([("web", "192.0.2.1", "api.example")], [])
    web.log.resend_all()
    assert web.unsent() == [("web", "192.0.2.1", "api.example")]


def test_names_wait_for_the_id_of_their_container_and_keep_it_when_it_stops(start) -> None:
    web = start("").receive(API)
    assert web.unsent() == []
    web.log.set_view(view("web"))
    web.log.set_view(view(""))
    assert web.unsent() == [("web", "192.0.2.1", "api.example")]


def test_a_flood_does_not_delay_the_names_of_another_container(start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_reply_log, "MAX_STATUS_NAME_BYTES", 100)
    flood = start("flood").receive(dns_reply("a.example", *(f"a.example. A 192.0.2.{host}" for host in range(50))))
    taken = take_unsent_names([flood.log, start().receive(API).log])
    assert (taken[0].container, len(taken) + flood.log.unsent_count) == ("web", 51)
    assert flood.log.unsent_count


def test_replies_beyond_the_cpu_budget_are_discarded(start, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(dns_reply_log, "REPLY_LOG_BURST_S", 1e-9)
    monkeypatch.setattr(dns_reply_log, "REPLY_LOG_CPU_SHARE", 0)
    web = start().receive(API).receive(dns_reply("b.example", "b.example. A 192.0.2.2"))
    assert web.unsent() == [("web", "192.0.2.1", "api.example")]
