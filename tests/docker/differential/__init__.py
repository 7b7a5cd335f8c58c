"""The same Compose projects on Docker's bridge driver and on weave."""
