"""The DNS records of all peers: their store, their gossip entries and their replica."""
