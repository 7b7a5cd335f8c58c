"""The parsers of domain names, DNS replies and resolv.conf."""
