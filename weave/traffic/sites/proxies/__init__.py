"""Give each Traefik and each Caddy its configuration."""
