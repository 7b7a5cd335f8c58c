"""Container runtimes and orchestrators: CNI, Docker, Podman, containerd and Nomad."""
