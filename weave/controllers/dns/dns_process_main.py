"""The entry point of the DNS process. It is separate from `dns_process`, whose imports would load OpenSSL."""

import sys
from pathlib import Path

from weave.system.daemon.imports import guard_imports, use_built_in_hashes

if __name__ == "__main__":
    guard_imports()
    use_built_in_hashes()
    from weave.controllers.dns.dns_process import main

    main(Path(sys.argv[1]), int(sys.argv[2]), sys.argv[3])
