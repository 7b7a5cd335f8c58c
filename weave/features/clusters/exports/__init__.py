"""Services across joined clusters: Kubernetes ServiceExports, and the weave services of other clusters."""
