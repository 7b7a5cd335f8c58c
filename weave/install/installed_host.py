"""Recognise the router that `weave install` has set up."""

from pathlib import Path

from weave.install import environment
from weave.install.layout import ENVIRONMENT, STATE


def is_service_state_dir(state_dir: Path) -> bool:
    """Return whether this state directory belongs to the service of `weave install`, rather than to a lab."""
    try:
        options = ENVIRONMENT.read_text(encoding="utf-8", errors="replace")
    except OSError:
        return False
    return state_dir == Path(environment.options_for_reset(options).get("--state-dir", STATE))
