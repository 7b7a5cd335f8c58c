"""The DNS process, which answers the queries of containers and outlives the router, and its supervisor."""
