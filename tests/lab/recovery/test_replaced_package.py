"""A router keeps running while its package is removed or replaced."""

import shutil
from contextlib import chdir
from pathlib import Path

import weave
from tests.lab.world import TRUSTED, fresh


def test_a_check_names_the_router_whose_package_is_gone_and_does_not_end_it(tmp_path: Path) -> None:
    package = shutil.copytree(Path(weave.__file__).parent, tmp_path / "weave")
    with fresh("replaced") as net:
        net.lab.up(1, options=TRUSTED)
        with chdir(tmp_path):  # `python -m` imports from the working directory first
            net.lab.up(2, options=TRUSTED)
        net.connected("h1", "h2")
        pid = net.pid("h2")
        shutil.rmtree(package)

        assert "run `weave restart` on h2" in net.lab.execute("h1", "weave", "check").stdout
        assert "weave restart" in net.refused("h2", "check")
        assert net.report("h2")["Ready"]
        assert net.pid("h2") == pid
