"""The value types that all layers share: addresses, names, labels, networks and clusters."""
