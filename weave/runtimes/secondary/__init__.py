"""Secondary networks: extra container interfaces that other CNI plugins create."""
