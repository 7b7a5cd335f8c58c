"""Print the datagrams on port 7777, up to the one that marks the end."""

import socket

heard = socket.socket(socket.AF_INET, socket.SOCK_DGRAM)
heard.bind(("", 7777))
print("ready", flush=True)
word = ""
while word != "goodbye":
    word = heard.recv(100).decode()
    print(word, flush=True)
