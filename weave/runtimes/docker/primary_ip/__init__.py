"""Give a Docker container one IP for its servers and its VPN clients, as on a bridge network."""
