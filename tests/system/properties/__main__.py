"""Test restart equivalence and history independence with random histories. Needs root.

python -m tests.system.properties --seeds 20                    both properties, with the seeds 1 to 20
python -m tests.system.properties restart --seed 7 --verbose    one seed; print its history, and the logs if it fails
python -m tests.system.properties history --release 7845a60     run the routers and weave-npc of another commit
"""

import argparse
import os
import resource
import sys
import time
from concurrent.futures import ProcessPoolExecutor
from contextlib import chdir
from functools import partial
from multiprocessing import get_context
from pathlib import Path
from subprocess import SubprocessError
from tempfile import TemporaryDirectory

from tests import programs
from tests.lab.releases import weave_release
from tests.system.properties import independence, restart
from tests.system.properties.network import Violation
from weave.errors import WeaveError

PROPERTIES = {"restart": restart, "history": independence}


def run(source: Path, is_verbose: bool, job: tuple[str, int]) -> bool:
    """Test one property with one seed, print the result, and return whether the property holds."""
    name, seed = job
    scenario = PROPERTIES[name].plan(seed)
    details = [f"{index:4}. {step.description}" for index, step in enumerate(scenario.history)] if is_verbose else []
    started, cpu_before_s = time.monotonic(), _cpu_s()
    has_passed = True
    try:
        with chdir(source):  # `python -m` imports from the working directory first
            PROPERTIES[name].check(scenario)
    except (Violation, WeaveError, SubprocessError) as exc:
        has_passed = False
        details += [f"  {exc}", *(getattr(exc, "__notes__", []) if is_verbose else [])]
    times = f"{time.monotonic() - started:.0f} s ({_cpu_s() - cpu_before_s:.0f} s of CPU)"
    result = "passed" if has_passed else "FAILED"
    print(f"{name} --seed {seed} {result} in {times}: {scenario}", *details, sep="\n", flush=True)
    return has_passed


def _cpu_s() -> float:
    usages = map(resource.getrusage, (resource.RUSAGE_SELF, resource.RUSAGE_CHILDREN))
    return sum(usage.ru_utime + usage.ru_stime for usage in usages)


def main() -> int:
    parser = argparse.ArgumentParser(description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter)
    parser.add_argument("property", nargs="?", choices=PROPERTIES, help="test only this property")
    parser.add_argument("--seed", type=int, default=1, help="the first seed (1)")
    parser.add_argument("--seeds", type=int, default=1, metavar="COUNT", help="the number of seeds (1)")
    parser.add_argument("--release", metavar="COMMIT", help="test this commit instead of the working tree")
    parser.add_argument("--jobs", type=int, default=3, help="seeds that run at the same time (3)")
    parser.add_argument("--verbose", action="store_true", help="print each history, and the logs of a failed lab")
    args = parser.parse_args()
    names = [args.property] if args.property else list(PROPERTIES)
    jobs = [(name, seed) for name in names for seed in range(args.seed, args.seed + args.seeds)]
    with (
        TemporaryDirectory(prefix="weave-programs-") as directory,
        TemporaryDirectory(prefix="weave-release-") as release,
        ProcessPoolExecutor(args.jobs, get_context("fork")) as pool,
    ):
        source = weave_release(args.release, Path(release)) if args.release else programs.PROJECT
        programs.link_programs(Path(directory))
        os.environ["PATH"] = directory
        os.environ["PYTHONPATH"] = str(source)  # for the sleeve, which ignores the working directory
        results = list(pool.map(partial(run, source, args.verbose), jobs))
    print(f"{sum(results)} of {len(results)} passed")
    return 0 if all(results) else 1


if __name__ == "__main__":
    sys.exit(main())
