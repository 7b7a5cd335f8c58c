"""The descriptor limit of the router and of its children, and the budgets of its components."""

import errno
import resource

import pytest

from tests.unit.descriptors import free_descriptors
from weave.errors import EnvironmentFailure
from weave.system.commands import run_program
from weave.system.daemon import resources


def test_the_soft_limit_is_raised_and_the_hard_limit_stays() -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    with free_descriptors(1):
        resources.raise_descriptor_limit()
        assert resource.getrlimit(resource.RLIMIT_NOFILE) == (min(hard, resources.DESCRIPTOR_LIMIT), hard)


@pytest.mark.parametrize(
    ("soft", "hard", "expected"), [(1024, 1 << 30, 16384), (1024, 4096, 4096), (65536, 65536, 65536)]
)
def test_the_limit_is_bounded_and_never_lowered(
    monkeypatch: pytest.MonkeyPatch, soft: int, hard: int, expected: int
) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (soft, hard))
    assert resources.descriptor_limit() == expected


async def test_a_child_gets_the_inherited_limit(monkeypatch: pytest.MonkeyPatch) -> None:
    _, hard = resource.getrlimit(resource.RLIMIT_NOFILE)
    monkeypatch.setattr(resources, "_INHERITED_LIMIT", (300, hard))
    done = await run_program(["sh", "-c", "read line; ulimit -Sn"], b"\n", None, "")
    assert done.stdout == b"300\n"


@pytest.mark.parametrize(("limit", "expected"), [(16384, 512), (1024, 42), (16, 1)])
def test_a_budget_shrinks_with_the_limit(monkeypatch: pytest.MonkeyPatch, limit: int, expected: int) -> None:
    monkeypatch.setattr(resource, "getrlimit", lambda _: (limit, limit))
    assert resources.max_concurrent_operations("dns_upstream", 512, descriptors_each=6) == expected


@pytest.mark.parametrize("name", ["EMFILE", "ENFILE", "ENOBUFS", "ENOMEM", "ECONNREFUSED", "ENOENT"])
def test_exhaustion_is_recognised_in_the_cause_of_an_error(name: str) -> None:
    error = EnvironmentFailure("cannot connect")
    error.__cause__ = OSError(getattr(errno, name), name)
    assert resources.is_out_of_resources(error) == (name not in ("ECONNREFUSED", "ENOENT"))
