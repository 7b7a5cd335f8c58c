"""Log a warning, and exit with an error, as a daemon does."""

import logging

from weave import logs
from weave.errors import LocalError
from weave.system.daemon import process


def body():
    logs.configure("info", "text")
    logging.getLogger("weave.test").warning("odd")
    raise LocalError("cannot do it")


process.run_and_exit("weave", body)
