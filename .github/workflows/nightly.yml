name: Nightly
on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:
permissions:
  contents: read
jobs:
  parts:
    runs-on: ubuntu-24.04
    timeout-minutes: 5
    outputs:
      names: ${{ steps.list.outputs.names }}
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - id: list
        # A run that is started by hand, as before a release, has all parts.
        run: |
          if [ "$GITHUB_EVENT_NAME" = schedule ]; then set -- --day "$(LC_ALL=C date -u +%a)"; fi
          names=$(.ci/run --nightly --json "$@")
          echo "names=$names" >> "$GITHUB_OUTPUT"
  test:
    needs: parts
    runs-on: ubuntu-24.04
    timeout-minutes: 75 # 45 for the part, and the rest to set up a new machine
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
      - run: make nightly PART="$PART" SEED="$GITHUB_RUN_NUMBER"
        env:
          PART: ${{ matrix.part }}
  build-on-ubuntu:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v4
        with: {persist-credentials: false}
      - run: sudo make release ARCHES=amd64
