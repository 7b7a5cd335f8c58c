"""Print the peer name and the public key in a state directory; create the state file if it is missing.

The Kubernetes agent registers both in the cluster before it starts the router. Running this module fails while a
router has the state file open.
"""

import sys
from pathlib import Path

import trio

from store import StoreError, open_store
from weave.api.members import format_public_key
from weave.controllers.peer_state import load_local_peer_state
from weave.errors import EnvironmentFailure, WeaveError
from weave.mesh.keys.identity import PublicIdentity

DATABASE = "weave.db"


async def ensure_peer_identity(state_dir: Path) -> PublicIdentity:
    """Return the public identity, after making sure that it is stored in the state file."""
    try:
        async with open_store(state_dir / DATABASE, contents="the identity of this peer") as store:
            return (await load_local_peer_state(store)).identity.public
    except StoreError as exc:
        raise EnvironmentFailure(f"cannot read the state of the router in {state_dir}: {exc}") from exc


def main() -> None:
    """Print the peer name and the public key that are stored in the state directory given as the only argument."""
    if len(sys.argv) != 2:
        sys.exit("usage: python -m weave.router.identify STATE_DIR")
    state_dir = Path(sys.argv[1])
    try:
        state_dir.mkdir(mode=0o700, parents=True, exist_ok=True)
        identity = trio.run(ensure_peer_identity, state_dir)
    except OSError as exc:
        sys.exit(f"weave router: cannot create {state_dir}: {exc.strerror}")
    except WeaveError as exc:
        sys.exit(f"weave router: {exc}")
    sys.stdout.write(f"{identity.name} {format_public_key(identity.encode())}\n")


if __name__ == "__main__":
    main()
