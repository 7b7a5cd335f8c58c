"""A reset kills the sandboxes of the attached pods, and no other process."""

import signal
import subprocess
from pathlib import Path

import pytest

from weave.api.control import ContainerAttachment
from weave.model.containers.labels import POD_NAME
from weave.router.pod_sandboxes import stop_pod_sandboxes

SANDBOX, OTHER = "a1" * 32, "b2" * 32
POD = {POD_NAME: "db"}


@pytest.mark.parametrize(
    ("cgroup", "labels", "is_killed"),
    [
        (f"4:memory:/kubepods/besteffort/pod1/{SANDBOX}\n0::/\n", POD, True),
        (f"0::/../../kubepods-pod1.slice/cri-containerd-{SANDBOX}.scope\n", POD, True),
        (f"0::/kubepods-pod1.slice/crio-{SANDBOX}.scope/container\n", POD, True),
        (f"0::/kubepods-pod1.slice/crio-conmon-{SANDBOX}.scope\n", POD, False),
        (f"0::/kubepods/besteffort/pod1/{OTHER}\n", POD, False),
        (f"0::/system.slice/docker-{SANDBOX}.scope\n", {}, False),
    ],
)
def test_only_the_sandbox_of_a_pod_is_killed(
    cgroup: str, labels: dict[str, str], is_killed: bool, tmp_path: Path
) -> None:
    with subprocess.Popen(["cat"], stdin=subprocess.PIPE) as process:
        (tmp_path / str(process.pid)).mkdir()
        (tmp_path / str(process.pid) / "cgroup").write_text(cgroup)
        attachment = ContainerAttachment(SANDBOX, "eth0", "02:00:00:00:00:01", (), 1400, labels=labels)
        stop_pod_sandboxes([attachment], tmp_path)
    assert process.returncode == (-signal.SIGKILL if is_killed else 0)
