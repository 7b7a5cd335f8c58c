"""Which new networks are isolated."""

import pytest

from weave.controllers.networks.spec import NetworkSpec, parse_options


@pytest.mark.parametrize(
    ("name", "options", "is_shared_elsewhere", "is_isolated"),
    [
        ("mesh", {}, False, True),
        ("mesh", {"subnet": "common"}, False, False),
        ("mesh", {}, True, False),
        ("mesh", {"subnet": "own"}, True, True),
        ("weave", {}, False, False),
    ],
)
def test_a_new_network_is_isolated_by_default(
    name: str, options: dict[str, str], is_shared_elsewhere: bool, is_isolated: bool
) -> None:
    spec = NetworkSpec(name, frozenset({4}), (), parse_options(options), is_internal=False, is_from_compose=False)
    assert spec.needs_dedicated_subnet(has_one_elsewhere=False, is_shared_elsewhere=is_shared_elsewhere) == is_isolated
