"""Which peers belong to this network: its identity, the admission of connections, and the removal of hosts."""
