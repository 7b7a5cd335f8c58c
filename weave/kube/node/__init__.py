"""The node's part of `weave-kube`: register the node, install the CNI plugins, run the agent, and uninstall."""
