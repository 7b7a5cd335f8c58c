"""The scripts that run on the hosts."""

import subprocess
from pathlib import Path

import pytest

from weave.deployer.compose import scripts

DIRECTORY = Path(scripts.__file__).parent
FILES = sorted(DIRECTORY.rglob("*.sh"))


@pytest.mark.needs("shellcheck")
def test_shellcheck_accepts_all_scripts() -> None:
    # SC2164 asks for `cd ... || exit`, which `sh -e` makes needless.
    options = ["--shell=sh", "--external-sources", "--source-path=SCRIPTDIR", "--exclude=SC2164"]
    result = subprocess.run(["shellcheck", *options, *FILES], capture_output=True, text=True, check=False)
    assert (result.returncode, result.stdout) == (0, "")


def test_a_loaded_script_needs_no_other_file() -> None:
    assert FILES
    for path in FILES:
        script = scripts.load_script(str(path.relative_to(DIRECTORY).with_suffix("")))
        assert "\n. " not in script
        subprocess.run(["sh", "-nc", script], check=True)
