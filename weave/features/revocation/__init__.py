"""Revoke hosts: replace the network's password on all other hosts, without restarting their routers."""
