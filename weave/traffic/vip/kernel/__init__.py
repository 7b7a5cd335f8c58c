"""Read and write the interfaces, routes and packet sockets that VIPs need."""
