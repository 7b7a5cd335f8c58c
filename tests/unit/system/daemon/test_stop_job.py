"""A restart is distinguished from a shutdown by systemd's job queue."""

import pytest

from weave.system.daemon.systemd import has_stop_job


@pytest.mark.parametrize(
    ("jobs", "expected"),
    [
        ("", False),
        ("812 weave.service restart running\n", False),
        ("812 weave.service restart running\n813 docker.service stop waiting\n", False),
        ("812 weave.service stop running\n", True),
        ("700 reboot.target start waiting\n701 shutdown.target start waiting\n", True),
    ],
)
def test_only_a_stop_of_the_own_unit_or_a_shutdown_is_final(jobs: str, expected: bool) -> None:
    assert has_stop_job(jobs, "0::/system.slice/weave.service\n") is expected
