"""Follow `--members-file`, which lists the nodes of a Kubernetes cluster. Admission and IPAM share this one reader."""

import logging
from pathlib import Path

from weave.api import codes
from weave.api.diagnosis.findings import THIS_HOST, Finding
from weave.api.members import MAX_FILE_BYTES, MemberList, decode_members
from weave.controllers.component import Component
from weave.errors import RemoteError
from weave.hooks import Hook
from weave.logs import fields
from weave.system.reconciler import Reconciler
from weave.system.text_files import StatSignature, read_file, stat_signature

log = logging.getLogger("weave.mesh")

POLL_S = 3.0
"""The interval at which the file is checked for changes."""


class MembersFile:
    """Polls the members file, and reports a file that is missing or invalid."""

    def __init__(self, path: Path) -> None:
        self.members: MemberList | None = None
        """None while the file is missing or invalid."""
        self.on_changed = Hook[[]]()
        self._path = path
        self._signature: StatSignature | None = None
        self._read_error = ""
        self.reload()

    @property
    def component(self) -> Component:
        """Return the task that polls the file, and the finding about an unreadable file."""
        poller = Reconciler("members-file", self._poll, impact="cannot read the nodes", resync_s=POLL_S)
        return Component(name="members file", tasks=(poller.run,), warnings=self._list_findings)

    def reload(self) -> None:
        """Read the file if it has changed or was unreadable, and notify the subscribers of a change."""
        signature = stat_signature(self._path)
        if signature == self._signature and self.members is not None:
            return
        self._signature = signature
        try:
            self.members = decode_members(read_file(self._path, MAX_FILE_BYTES))
            self._read_error = ""
        except (OSError, RemoteError) as exc:
            reason = str(exc.strerror if isinstance(exc, OSError) else exc)
            if reason == self._read_error:
                return
            log.warning("cannot read the members file", extra=fields(path=self._path, reason=reason))
            self.members = None
            self._read_error = reason
        self.on_changed()

    async def _poll(self) -> None:
        self.reload()

    def _list_findings(self) -> list[Finding]:
        if self.members is not None:
            return []
        return [codes.MEMBERS_FILE_UNREADABLE.finding(THIS_HOST, path=self._path, reason=self._read_error)]
