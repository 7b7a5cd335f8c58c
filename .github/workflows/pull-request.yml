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
  macos:
    runs-on: macos-15
    timeout-minutes: 15
    steps:
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      - uses: actions/setup-python@v5
        with: {python-version-file: .python-version}
      - run: tests/install/macos.sh
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - id: list
        run: |
          names=$(.ci/run --json)
          echo "names=$names" >> "$GITHUB_OUTPUT"
  ci:
    needs: parts
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    # The tests use Debian's packages of browsers, runtimes and routers, some of which Ubuntu lacks.
    container:
      image: debian:12
      options: --privileged --init --volume /lib/modules:/lib/modules:ro --volume /tmp --volume /var/tmp
    strategy:
      fail-fast: false
      matrix:
        part: ${{ fromJSON(needs.parts.outputs.names) }}
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - run: git config --global --add safe.directory '*'
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false} # the upgrade tests run released commits
      # User-mode Linux is built only if the runner's kernel lacks WireGuard or ESP.
      - id: kernel
        if: matrix.part == 'wan' || matrix.part == 'tunnels'
        run: |
          key=$(scripts/uml.sh --key)
          echo "key=$key" >> "$GITHUB_OUTPUT"
      - uses: actions/cache@v4
        if: matrix.part == 'wan' || matrix.part == 'tunnels'
        with:
          path: ~/.cache/weave
          key: ${{ steps.kernel.outputs.key }}
      - run: .ci/run "$PART"
        env:
          PART: ${{ matrix.part }}
      - uses: actions/upload-artifact@v4
        if: ${{ !cancelled() }}
        with:
          name: logs-${{ matrix.part }}
          path: build/ci/
