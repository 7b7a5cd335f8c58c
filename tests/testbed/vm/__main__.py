"""Run a command on a kernel with the features of a distribution's kernel, and exit with its status. Needs root.

python -m tests.testbed.vm .venv/bin/pytest tests/lab/net                     this kernel, or else user-mode Linux
python -m tests.testbed.vm --suite bookworm .venv/bin/pytest tests/lab/net    Debian's unmodified kernel, in QEMU
python -m tests.testbed.vm true                                               only build the kernel, if it is needed
"""

import argparse
import sys

from tests.testbed.vm.machine import run


def main() -> int:
    parser = argparse.ArgumentParser(
        prog="python -m tests.testbed.vm", description=__doc__, formatter_class=argparse.RawDescriptionHelpFormatter
    )
    parser.add_argument("--suite", help="the Debian release whose kernel runs in QEMU")
    parser.add_argument("program")
    parser.add_argument("arguments", nargs=argparse.REMAINDER)
    args = parser.parse_args()
    return run([args.program, *args.arguments], sys.stdout.buffer, suite=args.suite)


if __name__ == "__main__":
    sys.exit(main())
