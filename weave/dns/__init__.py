"""Weave DNS: the DNS records of all peers, and a server that answers from these records or forwards upstream."""
