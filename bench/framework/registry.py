"""Which benches there are: every module below `bench` that has a NAME.

Nothing is registered by hand, so that a bench is one file; the price is that `list` imports them all, which they keep
cheap by importing what they measure only when they measure.
"""

import pkgutil
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from importlib import import_module

import bench

_NOT_BENCHES = ("bench.__main__", "bench.framework.", "bench.testbed.")


@dataclass(frozen=True, slots=True)
class Bench:
    """One bench."""

    name: str
    measured: str
    goal: str
    main: Callable[[Sequence[str]], int]
    in_suite: Sequence[str]
    """Options of one of several runs, which need fewer rounds each."""
    has_python_option: bool
    """The bench measures the installation of weave that its option `--python` names."""
    publishes_rows: bool
    """The documentation shows all rows, and not only the measurements that have a goal."""


def benches() -> dict[str, Bench]:
    """Return every bench by name, sorted."""
    by_name = {}
    for info in pkgutil.walk_packages(bench.__path__, prefix="bench."):
        if info.ispkg or info.name.startswith(_NOT_BENCHES):
            continue
        module = import_module(info.name)
        name = getattr(module, "NAME", None)
        if name is not None:
            measured = getattr(module, "MEASURED", "") or _first_sentence(module.__doc__ or "")
            by_name[name] = Bench(
                name,
                measured,
                str(module.GOAL),
                module.main,
                getattr(module, "IN_SUITE", ()),
                getattr(module, "HAS_PYTHON_OPTION", False),
                getattr(module, "PUBLISHES_ROWS", False),
            )
    return {name: by_name[name] for name in sorted(by_name)}


def _first_sentence(text: str) -> str:
    return " ".join(text.partition("\n\n")[0].split()).rstrip(".")
