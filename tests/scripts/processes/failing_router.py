"""Exit as a router does whose port is in use."""

import sys

print("starting")
sys.exit("weave router: port 6783 is taken; choose another with --port")
