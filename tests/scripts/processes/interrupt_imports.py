"""Send this process SIGINT when it imports click or weave.logs."""

import importlib.abc
import os
import signal
import sys

signal.signal(signal.SIGINT, signal.default_int_handler)  # a job in the background ignores it


class Interrupt(importlib.abc.MetaPathFinder):  # ctrl-c while modules are loaded
    def find_spec(self, name, path, target=None):
        if name in ("click", "weave.logs"):
            os.kill(os.getpid(), signal.SIGINT)


sys.meta_path.insert(0, Interrupt())
