"""Load the rules of the controller with `nft`."""

from collections.abc import Callable

from weave.nft import runner

DEADLINE_S = 60.0
"""The timeout for `nft`. Loading a thousand policies takes a second; the rest is margin for a busy host."""


async def load(text: str, on_started: Callable[[int], None] = lambda _: None) -> None:
    """Load the script `text` with `nft`, as one transaction. Call `on_started` with the PID of `nft`."""
    await runner.load(
        text,
        None,
        "update the policy tables",
        "does the kernel have nf_tables with the families inet and bridge, and connection tracking?",
        deadline_s=DEADLINE_S,
        on_started=on_started,
    )
