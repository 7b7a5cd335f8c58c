"""Exit with an error if a router with these arguments would refuse its first start on this host. Changes nothing.

`weave-kube router` runs this module before it records the range and the node in the cluster.
"""

import os
import sys

from weave.config.settings import parse_settings
from weave.errors import WeaveError
from weave.install.validation import check_no_host_network_overlap


def main() -> None:
    """Validate the arguments of this process as those of `weave router`."""
    try:
        check_no_host_network_overlap(parse_settings(sys.argv[1:], os.environ), is_new_range=True, is_new_network=True)
    except WeaveError as exc:
        sys.exit(str(exc))


if __name__ == "__main__":
    main()
