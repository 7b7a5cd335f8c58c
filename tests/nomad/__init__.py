"""Scenarios with a real Nomad. `make test-nomad` installs Nomad and runs them."""
