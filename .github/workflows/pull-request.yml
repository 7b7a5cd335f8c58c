name: Pull request
on:
  pull_request:
  push:
    branches: [main]
permissions:
  contents: read
concurrency:
  group: ${{ github.workflow }}-${{ github.ref }}
  cancel-in-progress: true
jobs:
  check:
    runs-on: ubuntu-24.04
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - run: make check
  ci:
    needs: check
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests use Debian's packages of browsers, runtimes and routers, some of which Ubuntu lacks.
    container:
      image: debian:12
      options: --privileged --init --volume /lib/modules:/lib/modules:ro --volume /tmp --volume /var/tmp
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git make
      - run: git config --global --add safe.directory '*'
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false} # the upgrade tests run released commits
      - uses: mamba-org/setup-micromamba@v2
      - run: make ci
