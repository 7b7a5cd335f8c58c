"""Connect until a line of input arrives, then print how many attempts failed and succeeded. Arguments: server, port."""

import select
import socket
import sys

outcomes = []
while not select.select([sys.stdin], [], [], 0.05)[0]:
    with socket.socket() as client:
        client.settimeout(0.5)
        outcomes.append(client.connect_ex((sys.argv[1], int(sys.argv[2]))) == 0)
print(outcomes.count(False), outcomes.count(True))
