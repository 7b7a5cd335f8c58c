#!/bin/sh
album=$(timeout 4 wget -qO- http://nas/album) || exec printf 'Status: 502\r\n\r\n'
printf 'Content-Type: text/plain\r\n\r\n%s\n' "$album"
