"""Services: a service IP and a DNS name in front of health-checked backends, load-balanced in each client's kernel."""
