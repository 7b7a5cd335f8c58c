"""The return path inside a backend, which published ports and external IPs share."""
