"""The router's web UI: a live view of the hosts, traffic, addresses, DNS names and findings of the whole network.

static/, document.py     the HTML, the style and one script module per view, served as one document at /
feed.py, overview.py     the data of the views, served at /events as server-sent events
queries.py               the requests of the details panel: a path check, and the policies of a container
source.py                the queries to the router
access.py                access control
"""

from weave.page.access import TokenGuard, derive_token
from weave.page.routes import page_routes
from weave.page.source import PageSource

__all__ = ["PageSource", "TokenGuard", "derive_token", "page_routes"]
