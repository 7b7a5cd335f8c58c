#!/usr/bin/env bash
# Build the documentation site in build/site. The generator is pinned in requirements/docs.txt, and has its own virtual
# environment. A broken link, or a page that docs/index.md does not list, fails the build.
set -euo pipefail
cd "$(dirname "$0")/.."

venv=build/docs-venv
python=$(scripts/python.sh)
scripts/venv.sh $venv "$python" requirements/docs.txt
rm -rf build/site
$venv/bin/sphinx-build --quiet --fail-on-warning --conf-dir docs --doctree-dir build/site/.doctrees . build/site
rm -r build/site/.doctrees
echo '<!doctype html><meta http-equiv="refresh" content="0; url=docs/index.html">' > build/site/index.html
echo "open build/site/index.html"
