"""Send a gratuitous ARP request. Arguments: the MAC, and the address."""

import socket
import sys

mine, stolen = bytes.fromhex(sys.argv[1].replace(":", "")), socket.inet_aton(sys.argv[2])
raw = socket.socket(socket.AF_PACKET, socket.SOCK_RAW)
raw.bind(("ethwe", 0))
arp = bytes.fromhex("0001080006040001") + mine + stolen + bytes(6) + stolen
raw.send(b"\xff" * 6 + mine + b"\x08\x06" + arp)
