#!/bin/sh
# Install weave from a git URL without a compiler, and run the commands of the operator's machine. For a Mac.
set -eu
project=$(cd "$(dirname "$0")/../.." && pwd)
work=$(mktemp -d)
trap 'rm -rf "$work"' EXIT
cd "$work"

python3 -m venv venv
CC=false venv/bin/pip install --quiet "git+file://$project"
venv/bin/weave --help
venv/bin/weave compose --help
venv/bin/weave provision --help
venv/bin/weave status 2>&1 | grep 'needs a Linux host'
