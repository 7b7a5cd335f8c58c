"""Render the operator's Compose files, and cut out the Compose file and the copies of each host."""
