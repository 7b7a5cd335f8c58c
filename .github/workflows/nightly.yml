name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 240
    # The tests use Debian's packages of browsers, runtimes and routers, some of which Ubuntu lacks.
    container:
      image: debian:12
      options: --privileged --init --volume /lib/modules:/lib/modules:ro --volume /tmp --volume /var/tmp
    strategy:
      fail-fast: false
      matrix:
        # NIGHTLY in the Makefile
        target: [test-exhaustive-labs, test-variants, test-system, test-stock, test-recovery, test-home-lab, test-sites-all, test-kubernetes, test-vm, test-kernels, test-arm64, test-haproxy, test-docker, test-install, coverage, fuzz]
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends bzip2 ca-certificates git make
      - run: git config --global --add safe.directory '*'
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false} # the upgrade tests run released commits
      - uses: mamba-org/setup-micromamba@v2
      - run: make "$TARGET" SEED="$GITHUB_RUN_NUMBER"
        env:
          TARGET: ${{ matrix.target }}
  build-on-ubuntu:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - run: sudo make release ARCHES=amd64
