"""The warning about a VIP that no host can own."""

from typing import Any

from weave.api.traffic.vip import ADDRESS_CONFLICT, unowned_vip_warnings


def warning(*reasons: str) -> str:
    vip: Any = {
        "Address": "192.0.2.9",
        "Hosts": [
            {"NickName": f"h{number}", "State": "cannot", "Reason": reason, "Code": ADDRESS_CONFLICT}
            for number, reason in enumerate(reasons, 1)
        ],
    }
    return unowned_vip_warnings([vip])[0]


def test_an_address_conflict_is_reported_once_with_its_fix() -> None:
    conflict = "the address is used by 02:00:00:00:00:09"
    assert warning(conflict, conflict).count(conflict) == 1
    assert "; remove the address from that machine" in warning(conflict, conflict)
    assert f"(h1: {conflict}; h2: drained); resolve the reason on" in warning(conflict, "drained")
