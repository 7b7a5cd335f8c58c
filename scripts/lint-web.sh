#!/usr/bin/env bash
# Lint (Biome) and type-check (TypeScript) the web UI's script: scripts/lint-web.sh [--write]
# --write also formats the script. The tools are pinned in requirements/web-lint, and installed in build/web-lint.
set -euo pipefail
cd "$(dirname "$0")/.."

tools=build/web-lint
NODE_VERSION=26
if [[ $(node --version 2>/dev/null) != v$NODE_VERSION.* ]]; then
    scripts/conda.sh build/node "nodejs=$NODE_VERSION"
    PATH=$PWD/build/node/bin:$PATH
fi
if ! cmp -s requirements/web-lint/package-lock.json "$tools/installed.json"; then
    mkdir -p "$tools"
    cp requirements/web-lint/package{,-lock}.json "$tools"
    (cd "$tools" && npm ci --ignore-scripts --no-audit --no-fund --prefer-offline --loglevel=error)
    cp requirements/web-lint/package-lock.json "$tools/installed.json"
fi
"$tools/node_modules/.bin/biome" check --error-on-warnings "$@" weave/page/static
"$tools/node_modules/.bin/tsc"
