"""Lab tests that fail and leave state in a shared lab."""

import pytest

pytestmark = pytest.mark.lab


@pytest.fixture(scope="session")
def lab():
    return []


@pytest.fixture(scope="module")
def services(lab):
    return lab


@pytest.fixture
def broken_cleanup(services):
    yield
    services.append("left by a teardown")
    raise OSError


def test_fails(services):
    services.append("left by a test")
    raise AssertionError()


def test_after_failure(services, broken_cleanup):
    assert services == []


def test_after_failed_teardown(services):
    assert services == []
    services.append("shared")


def test_after_success(services):
    assert services == ["shared"]
