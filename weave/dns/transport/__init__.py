"""Receive queries and send replies over UDP and TCP."""
