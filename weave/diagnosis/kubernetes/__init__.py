"""The parts of `weave check` for Kubernetes: Services, and the pod network."""
