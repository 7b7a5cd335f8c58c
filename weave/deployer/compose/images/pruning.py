"""Decide which of weave's references a host no longer needs. No I/O."""

from collections.abc import Collection

from weave.deployer.compose.images.pins import canonicalize
from weave.deployer.compose.release import Release
from weave.deployer.compose.state import HostState, LedgerEntry


def list_unneeded(state: HostState, releases: Collection[Release]) -> list[LedgerEntry]:
    """Return the entries to remove. In the result, `is_brought` says whether the image goes with its references.

    After `down`, there are no releases. A pulled image then stays, so that the next `up` does not upgrade a database.
    """
    names = [canonicalize(release.image_of(service)) for release in releases for service in release.services]
    needed = {state.images[name].content for name in names if name in state.images}

    def is_kept(entry: LedgerEntry) -> bool:
        image = state.images.get(entry.id)
        if image is None:
            return entry.is_pin and entry.reference in names
        if not releases:
            return not entry.is_pin and entry.reference in image.references
        return image.content in needed

    kept = list(filter(is_kept, state.ledger))
    removable = {entry.id for entry in state.ledger if entry.is_brought} - {entry.id for entry in kept}
    return [entry._replace(is_brought=entry.id in removable) for entry in state.ledger if entry not in kept]
