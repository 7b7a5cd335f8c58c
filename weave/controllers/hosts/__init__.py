"""The directory of hosts: which host has a nickname, and which IP addresses belong to hosts."""
