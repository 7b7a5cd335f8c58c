"""The router's container creates a network only at a first start that an operator has asked for."""

from dataclasses import fields

import pytest

from weave.errors import LocalError
from weave.install.founding import ContainerStart, check_start


def start_with(*facts: str) -> ContainerStart:
    return ContainerStart(**{field.name: False for field in fields(ContainerStart)} | dict.fromkeys(facts, True))


@pytest.mark.parametrize(
    ("facts", "reason"),
    [
        (["must_join"], "needs the password of its network"),
        (["has_state"], "needs the password of its network"),
        (["has_host_marker"], "needs the password of its network"),
        (["is_password_required"], "restore the file"),
        (["has_container_marker"], "state file is gone"),
        (["has_container_marker", "has_password", "must_join"], "state file is gone"),
    ],
)
def test_a_start_that_could_create_a_second_network_is_refused(facts: list[str], reason: str) -> None:
    with pytest.raises(LocalError, match=reason):
        check_start(start_with(*facts))


@pytest.mark.parametrize(
    "facts",
    [
        [],
        ["has_password", "is_password_required", "must_join"],
        ["has_password", "has_host_marker"],
        ["has_password", "has_state", "has_container_marker", "has_host_marker"],
    ],
)
def test_a_first_start_or_a_start_with_the_password_is_allowed(facts: list[str]) -> None:
    check_start(start_with(*facts))
