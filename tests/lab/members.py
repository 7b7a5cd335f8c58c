"""The entries of a members file for the hosts of a lab."""

import signal
import sys

from weave.api.members import Member
from weave.lab import kernel
from weave.lab.lab import Lab
from weave.lab.names import underlay_address


def stop_and_identify(lab: Lab, host: str) -> Member:
    """Stop a router, and read its identity as `weave-kube router` does."""
    lab.kill(host, signal.SIGTERM)
    peer, key = kernel.run(sys.executable, "-m", "weave.router.identify", str(lab.state_dir(host))).split()
    return Member(host, peer, key, (str(underlay_address(int(host[1:]))),))
