"""Small programs that tests run as separate processes, mostly on the hosts and in the containers of a lab.

A test passes the source to `python -c`, so a script also runs in a mount namespace that lacks the checkout.
"""

from pathlib import Path


def read_script(name: str) -> str:
    """Return the source of a script, such as `tcp/connect`."""
    return (Path(__file__).parent / f"{name}.py").read_text(encoding="utf-8")
