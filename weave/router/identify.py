"""Print the peer name that is stored in a state directory; create the state file if it is missing.

The Kubernetes agent registers this name in the cluster before it starts the router. Running this module fails while a
router has the state file open.
"""

import sys
from pathlib import Path

import trio

from store import StoreError, open_store
from weave.controllers.peer_state import load_local_peer_state
from weave.errors import EnvironmentFailure, WeaveError
from weave.model.names import PeerName

DATABASE = "weave.db"


async def ensure_peer_identity(state_dir: Path) -> PeerName:
    """Return the peer name, after making sure that the identity is stored in the state file."""
    try:
        async with open_store(state_dir / DATABASE, contents="the identity of this peer") as store:
            return (await load_local_peer_state(store)).identity.public.name
    except StoreError as exc:
        raise EnvironmentFailure(f"cannot read the state of the router in {state_dir}: {exc}") from exc


def main() -> None:
    """Print the peer name that is stored in the state directory given as the only argument."""
    if len(sys.argv) != 2:
        sys.exit("usage: python -m weave.router.identify STATE_DIR")
    state_dir = Path(sys.argv[1])
    try:
        state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        name = trio.run(ensure_peer_identity, state_dir)
    except OSError as exc:
        sys.exit(f"weave router: cannot create {state_dir}: {exc.strerror}")
    except WeaveError as exc:
        sys.exit(f"weave router: {exc}")
    sys.stdout.write(f"{name}\n")


if __name__ == "__main__":
    main()
