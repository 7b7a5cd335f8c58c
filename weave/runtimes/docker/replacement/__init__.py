"""Replace a Docker container without losing a request. `state` has the phases, and `switch` runs them."""
