"""Forward the queries for other zones to upstream servers, and cache the replies."""
