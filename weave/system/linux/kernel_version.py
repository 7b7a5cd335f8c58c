"""Compare the version of a Linux kernel. No I/O."""

import re


def is_older_kernel(release: str, version: tuple[int, int]) -> bool:
    """Return whether a release, as in `uname -r`, is known to precede a major and minor version."""
    numbers = re.match(r"(\d+)\.(\d+)", release)
    return numbers is not None and (int(numbers[1]), int(numbers[2])) < version
