"""A project runs on a Docker with `userns-remap`, although the host's other users cannot read its files."""

import json
import subprocess

import pytest

from tests.deploy.operator import PROJECT, Operator
from tests.lab.dockerd import IMAGE, USERNS_REMAP, docker_hosts
from tests.lab.world import LAB

pytestmark = [*LAB, pytest.mark.needs("dockerd", "docker"), pytest.mark.timeout(600)]
AS_OTHER_USER = ("setpriv", "--reuid=65534", "--regid=65534", "--clear-groups")


def test_a_remapped_container_reads_its_files_and_other_users_do_not() -> None:
    with docker_hosts("remap", "28", hosts=("h1",), daemon_options=(USERNS_REMAP,)) as hosts:
        operator, docker = Operator(hosts), hosts.docker["h1"]
        web = {"image": IMAGE, "command": "sleep 1d", "secrets": ["key"], "volumes": ["./page:/page:ro", "./rw:/rw"]}
        project = {"name": PROJECT, "x-weave": {"hosts": {"h1": ["web"]}}, "services": {"web": web}}
        (operator.directory / "compose.yaml").write_text(json.dumps(project | {"secrets": {"key": {"file": "key"}}}))
        for name in ("key", "page", "rw"):
            (operator.directory / name).write_text(f"{name} ")
        operator.run("up")

        assert docker.run("exec", "shop-web-1", "cat", "/proc/self/uid_map").split()[1] == "100000"
        assert docker.run("exec", "shop-web-1", "cat", "/run/secrets/key", "/page", "/rw") == "key page rw"
        read = [*docker.inside(), *AS_OTHER_USER, "cat", f"/srv/weave/{PROJECT}/rw"]
        assert "Permission denied" in subprocess.run(read, capture_output=True, text=True, check=False).stderr
