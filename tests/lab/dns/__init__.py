"""Names of containers, and forwarding to upstream resolvers."""
