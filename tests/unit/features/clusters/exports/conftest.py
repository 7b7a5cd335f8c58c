import pytest

from weave.controllers import synced
from weave.kube import limits


@pytest.fixture(autouse=True)
def short_intervals(monkeypatch):
    monkeypatch.setattr(synced, "CATCH_UP_S", 0.05)
    monkeypatch.setattr(limits, "POLL_ROUTER_S", 0.03)
    monkeypatch.setattr(limits, "ENDPOINTS_DEBOUNCE_S", 0.01)
