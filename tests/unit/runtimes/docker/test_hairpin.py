"""When weave's rule in DOCKER-USER is needed, and where it goes."""

from subprocess import CompletedProcess

import pytest

from tests.unit.codes.assertions import assert_replayed
from weave.api.diagnosis.severity import WARNING
from weave.runtimes.docker.hairpin import RULE, HairpinRule, hairpin_rule_position, is_userland_proxy_disabled

DROP, RETURN = "-A DOCKER-USER -s 192.0.2.0/24 -j DROP", "-A DOCKER-USER -j RETURN"


def test_the_rule_is_needed_only_without_the_userland_proxy() -> None:
    assert is_userland_proxy_disabled("-P OUTPUT ACCEPT\n-A OUTPUT -m addrtype --dst-type LOCAL -j DOCKER\n")
    assert not is_userland_proxy_disabled("-A OUTPUT ! -d 127.0.0.0/8 -m addrtype --dst-type LOCAL -j DOCKER\n")
    assert not is_userland_proxy_disabled("-P OUTPUT ACCEPT\n")


@pytest.mark.parametrize(
    ("rules", "position"),
    [([], 1), ([RETURN], 1), ([DROP], 2), ([DROP, RETURN], 2), ([f"-A DOCKER-USER {RULE}", RETURN], None)],
)
def test_the_rule_follows_the_rules_of_the_operator(rules: list[str], position: int | None) -> None:
    assert hairpin_rule_position("\n".join(["-N DOCKER-USER", *rules])) == position


class FakeIptables:
    """The chain DOCKER-USER of a Docker daemon without the userland proxy."""

    def __init__(self) -> None:
        self.rules = [DROP, RETURN]
        self.nftables_rule = ""
        self.is_broken = False

    async def run(self, argv: list[str], *_arguments: object) -> CompletedProcess[bytes]:
        if self.is_broken:
            return CompletedProcess(argv, 1, b"", b"no such chain\n")
        output = ""
        match argv[2:]:
            case ["-t", "nat", "-S", "OUTPUT"]:
                output = "-A OUTPUT -m addrtype --dst-type LOCAL -j DOCKER"
            case ["chain", "ip", "docker-bridges", "nat-OUTPUT"]:
                output = self.nftables_rule
            case ["-S", "DOCKER-USER"]:
                output = "\n".join(self.rules)
            case ["-I", chain, position, *rule]:
                self.rules.insert(int(position) - 1, " ".join(["-A", chain, *rule]))
            case ["-D", *rule]:
                self.rules.remove(" ".join(["-A", *rule]))
        return CompletedProcess(argv, 0, output.encode(), b"")


@pytest.fixture
def iptables(monkeypatch: pytest.MonkeyPatch) -> FakeIptables:
    fake = FakeIptables()
    monkeypatch.setattr("weave.runtimes.docker.hairpin.run_program", fake.run)
    return fake


async def test_the_rule_is_restored_after_a_restart_of_docker(iptables: FakeIptables) -> None:
    rule = HairpinRule(is_enabled=True)
    await rule.ensure()
    iptables.rules = [RETURN]
    await rule.recheck_after_docker_restart()
    assert iptables.rules == [f"-A DOCKER-USER {RULE}", RETURN]


async def test_removing_the_rule_keeps_the_rules_of_the_operator(iptables: FakeIptables) -> None:
    rule = HairpinRule(is_enabled=True)
    await rule.ensure()
    assert iptables.rules == [DROP, f"-A DOCKER-USER {RULE}", RETURN]
    for _ in range(2):
        await rule.remove()
        await rule.recheck_after_docker_restart()
        assert iptables.rules == [DROP, RETURN]


async def test_a_failure_of_iptables_is_logged_once(iptables: FakeIptables, caplog: pytest.LogCaptureFixture) -> None:
    iptables.is_broken = True
    rule = HairpinRule(is_enabled=True)
    await rule.ensure()
    await rule.ensure()
    await rule.remove()
    [message] = caplog.messages
    assert message.startswith("cannot add a rule to DOCKER-USER")


async def test_the_nftables_backend_gets_a_warning_without_the_userland_proxy(iptables: FakeIptables) -> None:
    rule = HairpinRule(is_enabled=True)
    iptables.nftables_rule = "\t\tfib daddr type local counter packets 0 bytes 0 jump nat-prerouting-and-output"
    await rule.ensure()
    assert_replayed("docker-hairpin-blocked", WARNING, rule.list_warnings())
    iptables.nftables_rule = f"ip daddr != 127.0.0.0/8 {iptables.nftables_rule}"
    await rule.recheck_after_docker_restart()
    assert not rule.list_warnings()
