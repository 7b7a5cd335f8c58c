"""Install the CNI plugins on the node, and find the pods that bypass them."""
