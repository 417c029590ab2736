name: CI

on:
  pull_request:
  push:
    branches: [main]

permissions:
  contents: read

jobs:
  test:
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
      - uses: Swatinem/rust-cache@v2
        with:
          # Pull requests read the cache of main. Caches of their own would push it out.
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: CARGO_TARGET_DIR="$PWD/target" .ci/run

  macos:
    timeout-minutes: 90
    runs-on: macos-15
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - uses: Swatinem/rust-cache@v2
        with:
          save-if: ${{ github.ref == 'refs/heads/main' }}
      - run: cargo xtask install --root "$RUNNER_TEMP/etcdsh"
      - name: Start both binaries
        run: |
          "$RUNNER_TEMP/etcdsh/bin/etcdsh" --version
          "$RUNNER_TEMP/etcdsh/bin/nu_plugin_etcd" --version
