"""Echo all data on any number of connections. Argument: the port."""

import socket
import sys
import threading


def echo(connection):
    while data := connection.recv(100):
        connection.sendall(data)


server = socket.create_server(("", int(sys.argv[1])))
print("up", flush=True)
while True:
    threading.Thread(target=echo, args=(server.accept()[0],), daemon=True).start()
