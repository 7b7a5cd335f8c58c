"""The lab that the files of this directory share."""

from collections.abc import Iterator
from contextlib import ExitStack
from pathlib import Path
from tempfile import TemporaryDirectory

import pytest

from tests.lab.stock import require_stock_kernel
from tests.lab.wan.network import Wan


@pytest.fixture(scope="package")
def wan() -> Iterator[Wan]:
    """Provide the lab. Its directory has a short path, because the path of a Unix socket is limited."""
    require_stock_kernel()
    with TemporaryDirectory(prefix="wan", ignore_cleanup_errors=True) as directory, ExitStack() as stack:
        yield Wan(Path(directory), stack)
