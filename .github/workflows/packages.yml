name: Packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
    strategy:
      fail-fast: false
      matrix:
        cpu: [amd64, arm64]
    timeout-minutes: 120
    runs-on: ubuntu-24.04
    # The tests need Debian 12's packages, root, namespaces and loop devices.
    container:
      image: rust:1-bookworm
      options: --privileged --init --volume /dev:/dev
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - uses: ./.github/actions/prepare
      - name: Check that the tag names the version
        run: grep -Fx "version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - run: cargo xtask package --target ${{ matrix.cpu }} --test
      - uses: actions/upload-artifact@v6
        with:
          name: packages-${{ matrix.cpu }}
          path: ${{ matrix.cpu == 'amd64' && 'target/package' || 'target/package-arm64' }}
          if-no-files-found: error
