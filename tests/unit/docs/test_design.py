"""The table of packages in docs/dev/design.md agrees with the layers that lint enforces."""

import re
import tomllib

from tests.programs import PROJECT

PAGE = (PROJECT / "docs/dev/design.md").read_text()
ROWS = re.findall(r"^\| (\d+) \| \**`weave/(\w+)/`.*`(\S+)` \|$", PAGE, re.MULTILINE)


def test_each_package_has_one_row_with_its_layer() -> None:
    contracts = tomllib.loads((PROJECT / "pyproject.toml").read_text())["tool"]["importlinter"]["contracts"]
    [layers] = [contract["layers"] for contract in contracts if contract.get("containers") == ["weave"]]
    numbers = {name: number for number, layer in enumerate(reversed(layers)) for name in layer.split(" | ")}
    packages = sorted(path.parent.name for path in PROJECT.glob("weave/*/__init__.py"))
    assert sorted((name, int(layer)) for layer, name, _ in ROWS) == [(name, numbers[name]) for name in packages]


def test_the_files_to_start_with_exist() -> None:
    assert [path for _, _, path in ROWS if not (PROJECT / path).exists()] == []
