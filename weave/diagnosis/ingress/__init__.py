"""Probes of the sites and the published ports at which external clients enter the network."""
