"""Rules for every test: only declared programs, no implicit time limits, and no state left over from a failure."""

import gc
import os
from collections import Counter
from collections.abc import Generator
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest
from hypothesis import HealthCheck, given, settings
from hypothesis import strategies as st

from tests import programs, schedule, selection

HAS_FAILED = pytest.StashKey[bool]()
FORBID_SKIPS = "TESTS_FORBID_SKIPS"
"""If this environment variable is set, as in CI, a test that cannot run fails."""
TIMES = "TESTS_TIMES"
"""This environment variable names a file, to which each run appends the seconds of its tests."""
GC_THRESHOLD = 20_000
"""Allocations between two garbage collections. The default of 700 makes the simulations collect all the time."""

# By default Hypothesis fails an example that takes 200 ms, which any example can on a busy machine.
# Each run draws the same examples, so a contributor gets the same result as CI.
settings.register_profile(
    "untimed", settings.default, deadline=None, derandomize=True, suppress_health_check=[HealthCheck.too_slow]
)
settings.load_profile("untimed")


def pytest_configure(config: pytest.Config) -> None:
    """Restrict the PATH to the declared programs. Labs, routers and daemons inherit it."""
    directory = TemporaryDirectory(prefix="weave-programs-")
    config.add_cleanup(directory.cleanup)
    Path(directory.name).chmod(0o755)  # some tests drop root
    programs.link_programs(Path(directory.name))
    environment = pytest.MonkeyPatch()
    config.add_cleanup(environment.undo)
    environment.setenv("PATH", directory.name)
    environment.setenv("REALGCC", "cc")  # otherwise musl-gcc runs gcc by a name that depends on the architecture


@pytest.hookimpl(wrapper=True)
def pytest_collection() -> Generator[None, object, object]:
    """Exclude the modules and the collected tests from garbage collection, which would traverse them repeatedly."""
    gc.disable()
    try:
        return (yield)
    finally:
        # Hypothesis registers its PRNG in the first test, and warns if the collector sees no reference to the PRNG.
        given(st.none())(lambda _: None)()
        gc.freeze()
        gc.set_threshold(GC_THRESHOLD)
        gc.enable()


def pytest_itemcollected(item: pytest.Item) -> None:
    """Mark the tests that `make test` leaves out, and those that CI leaves out."""
    markers = {marker.name for marker in item.iter_markers()}
    if selection.is_extended(item.nodeid, markers):
        item.add_marker(pytest.mark.extended)
    if selection.is_nightly(item.nodeid, markers):
        item.add_marker(pytest.mark.nightly)


@pytest.hookimpl(trylast=True)
def pytest_collection_modifyitems(config: pytest.Config, items: list[pytest.Item]) -> None:
    """Group and order the tests for `--dist loadgroup`."""
    if config.getoption("loadgroup", default=False):
        schedule.arrange(items)


def pytest_runtest_setup(item: pytest.Item) -> None:
    """Fail a test whose `needs` marker names a missing program, before its fixtures start anything."""
    if missing := programs.describe_missing(name for mark in item.iter_markers("needs") for name in mark.args):
        pytest.fail(missing, pytrace=False)


@pytest.hookimpl(tryfirst=True)
def pytest_runtest_call() -> None:
    """Reset the garbage collector's allocation count, so that no collection starts during a small test.

    Tests of deeply nested input reach the recursion limit, where the finalizers of earlier tests' garbage would fail.
    """
    gc.collect(0)


def pytest_pyfunc_call(pyfuncitem: pytest.Function) -> None:
    """Fail a test that would sleep in real time: pytest-trio ignores a clock that only a fixture requests."""
    if "autojump_clock" in set(pyfuncitem.fixturenames) - set(pyfuncitem._fixtureinfo.argnames):
        pytest.fail("the mock clock has no effect; add `autojump_clock` to the test's parameters", pytrace=False)


def pytest_terminal_summary(terminalreporter: pytest.TerminalReporter, config: pytest.Config) -> None:
    """Append the time of each test, with its set-up and teardown, to the file that `TIMES` names."""
    if TIMES not in os.environ or hasattr(config, "workerinput"):
        return
    seconds = Counter[str]()
    for reports in terminalreporter.stats.values():
        for report in reports:
            if isinstance(report, pytest.TestReport):
                seconds[report.nodeid] += report.duration
    with Path(os.environ[TIMES]).open("a", encoding="utf-8") as times:
        times.write("".join(f"{total:.2f} {test}\n" for test, total in seconds.items()))


def _fail_forbidden_skip(report: pytest.TestReport | pytest.CollectReport) -> None:
    if report.skipped and not hasattr(report, "wasxfail") and os.environ.get(FORBID_SKIPS):
        report.outcome = "failed"
        report.longrepr = f"{FORBID_SKIPS} is set, and the test cannot run: {report.longrepr[-1]}"


@pytest.hookimpl(wrapper=True)
def pytest_make_collect_report() -> Generator[None, pytest.CollectReport, pytest.CollectReport]:
    """Apply `FORBID_SKIPS` to a module that skips all its tests."""
    report = yield
    _fail_forbidden_skip(report)
    return report


@pytest.hookimpl(wrapper=True, tryfirst=True)
def pytest_runtest_makereport(item: pytest.Item) -> Generator[None, pytest.TestReport, pytest.TestReport]:
    """Record a failure for the teardown, and list missing programs as its possible cause."""
    report = yield
    _fail_forbidden_skip(report)
    if report.failed:
        item.stash[HAS_FAILED] = True
        if missing := programs.describe_missing(programs.DECLARED):
            report.sections.append(("declared programs", missing))
    return report


@pytest.hookimpl(wrapper=True, trylast=True)
def pytest_runtest_teardown(item: pytest.Item) -> Generator[None]:
    """After a lab test fails, tear down the fixtures of every scope, so that the next test gets a new lab."""
    is_clean = False
    try:
        yield
        is_clean = not item.stash.get(HAS_FAILED, False)
    finally:
        if not is_clean and item.get_closest_marker("lab"):
            item.session._setupstate.teardown_exact(None)  # pytest has no public API for this
