"""The findings about hosts, their routers and the underlay. No I/O."""
