"""The LoadBalancer services of Kubernetes, as the node agent reports them."""
