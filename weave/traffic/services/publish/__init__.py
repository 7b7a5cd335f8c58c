"""Publish the ports of services on the own addresses of hosts: `weave service add --publish`."""
