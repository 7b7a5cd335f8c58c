"""The HTTP/1.1 client: a codec without I/O, and one request on an open stream."""
