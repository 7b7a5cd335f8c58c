"""Save and load the node's cluster membership, in a file next to the router's state."""

import json
from collections.abc import Iterable
from pathlib import Path

from weave.api.members import MEMBERS_FILE
from weave.errors import EnvironmentFailure
from weave.kube.node.files import read_file, remove_file, write_file, write_if_changed
from weave.kube.node.record.join import SavedMembership

FILE = "kubernetes.json"
IDENTITY_FILE = "public-identity"
TARGETS_FILE = "node-targets"
DATABASE = "weave.db"
FORMAT = 1


def load_membership(state_dir: Path) -> SavedMembership | None:
    """Return the cluster membership that this node saved on its disk; None if this node never joined a cluster."""
    content = read_file(state_dir / FILE)
    if content is None:
        return None
    try:
        return decode_membership(content)
    except ValueError as exc:
        raise EnvironmentFailure(
            f"cannot read {state_dir / FILE}: {exc}; remove {state_dir} with its contents to let "
            "this node join the cluster again"
        ) from exc


def decode_membership(content: bytes) -> SavedMembership:
    """Parse the file in which a node saves its cluster membership; raise `ValueError` if the file is invalid."""
    try:
        document = json.loads(content)
        if document["format"] != FORMAT:
            raise ValueError(f"membership file format {document['format']!r} is not supported")
        peer, seed, range_, record_id = (document[name] for name in ("peer", "seed", "range", "birth"))
        node = document.get("node", "")
    except (KeyError, TypeError, RecursionError) as exc:
        raise ValueError("a field of the saved membership is missing") from exc
    if not all(isinstance(value, str) for value in (peer, range_, record_id, node)) or not isinstance(seed, list):
        raise ValueError("a field of the saved membership has the wrong type")
    if not all(isinstance(name, str) for name in seed):
        raise ValueError("the saved IPAM seed is invalid")
    return SavedMembership(peer, tuple(seed), range_, record_id, node)


def save_membership(state_dir: Path, saved: SavedMembership) -> None:
    """Save this node's cluster membership (peer name, IPAM seed and range) to a file in `state_dir`."""
    document = {
        "format": FORMAT,
        "peer": saved.peer_name,
        "seed": list(saved.ipam_seed_peers),
        "range": saved.ipam_range,
        "birth": saved.record_id,
        "node": saved.node,
    }
    write_file(state_dir / FILE, json.dumps(document).encode(), 0o600)


def delete_membership(state_dir: Path) -> None:
    """Delete the files in which this node saves its cluster membership."""
    for name in (IDENTITY_FILE, MEMBERS_FILE, TARGETS_FILE, FILE):
        remove_file(state_dir / name)


def save_identity(state_dir: Path, identity: str) -> None:
    """Save the router's peer name and public key for the agent, which cannot open the running router's state file."""
    write_if_changed(state_dir / IDENTITY_FILE, identity.encode(), 0o600)


def load_identity(state_dir: Path) -> str:
    """Return the router's peer name and public key; empty before the first registration."""
    return (read_file(state_dir / IDENTITY_FILE) or b"").decode(errors="replace")


def save_node_targets(state_dir: Path, targets: Iterable[str]) -> None:
    """Save which of the router's targets the agent has added, as opposed to the operator."""
    write_if_changed(state_dir / TARGETS_FILE, "\n".join(sorted(targets)).encode(), 0o600)


def load_node_targets(state_dir: Path) -> set[str] | None:
    """Return the targets that the agent has added; None if it has never saved them."""
    content = read_file(state_dir / TARGETS_FILE)
    return None if content is None else set(content.decode(errors="replace").split())


def has_router_state(state_dir: Path) -> bool:
    """Return whether a router has state in this directory."""
    return (state_dir / DATABASE).exists()
