"""Authenticate a control connection, and encrypt its messages. No I/O."""
