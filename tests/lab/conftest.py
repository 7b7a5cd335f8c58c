"""The lab that the tests of containers, names, expose and metrics share: three hosts with a password."""

from collections.abc import Generator, Iterator
from pathlib import Path

import pytest

from tests.lab.dockerd import DockerHosts
from tests.lab.outside import Outside
from tests.lab.world import TRUSTED, World, world
from weave.lab.names import UNDERLAY

UPSTREAM = UNDERLAY.network_address + 253
"""The upstream name server. Only `test_names` runs a server at this address."""


@pytest.fixture(scope="session")
def shared(tmp_path_factory: pytest.TempPathFactory) -> Iterator[World]:
    """Provide the shared lab. A test must restore hosts and links, and remove its containers."""
    resolv_conf: Path = tmp_path_factory.mktemp("shared") / "resolv.conf"
    resolv_conf.write_text(f"nameserver {UPSTREAM}\n")
    with world("shared", 3, (*TRUSTED, f"--resolv-conf={resolv_conf}")) as made:
        yield made


@pytest.hookimpl(wrapper=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Add the logs of the lab's routers to the report of a failure."""
    report = yield
    if report.failed:
        fixtures = [
            value.net if isinstance(value, Outside) else value for value in getattr(item, "funcargs", {}).values()
        ]
        used = [value for value in fixtures if isinstance(value, World | DockerHosts)]
        report.sections.extend(("routers", _logs(made)) for made in dict.fromkeys(used))
    return report


def _logs(made: World | DockerHosts) -> str:
    """Return the logs of a lab. An error in a broken lab must not abort the other tests."""
    try:
        return made.logs()
    except Exception as exc:
        return f"cannot read the logs: {exc!r}"
