name: Release
on:
  push:
    tags: ["v*"]
permissions:
  contents: read
jobs:
  build:
    runs-on: ubuntu-24.04
    timeout-minutes: 90
    # The tests use Debian's packages of browsers, runtimes and routers, some of which Ubuntu lacks.
    container:
      image: debian:12
      options: --privileged --init --volume /lib/modules:/lib/modules:ro --volume /tmp --volume /var/tmp
    steps:
      - run: apt-get update && apt-get install -y --no-install-recommends ca-certificates git make
      - run: git config --global --add safe.directory '*'
      - uses: actions/checkout@v4
        with: {fetch-depth: 0, persist-credentials: false}
      - run: make release test-release REGISTRY="$REGISTRY" RELEASE_URL="$RELEASE_URL"
        env:
          REGISTRY: ${{ vars.REGISTRY }}
          RELEASE_URL: ${{ github.server_url }}/${{ github.repository }}/releases/download/${{ github.ref_name }}
      - uses: actions/upload-artifact@v4
        with: {name: dist, path: dist/, if-no-files-found: error}
