#!/bin/sh
visits=$(printf 'INCR visits\r\nQUIT\r\n' | timeout 4 nc db 6379 | tr -cd 0-9)
[ -n "$visits" ] || exec printf 'Status: 502\r\n\r\n'
printf 'Content-Type: text/plain\r\n\r\nvisit %s\n' "$visits"
