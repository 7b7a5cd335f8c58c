"""DNS on Kubernetes: the stub zone in CoreDNS, the names that several pods share, and the cluster's services."""
