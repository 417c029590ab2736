name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  full:
    timeout-minutes: 180
    strategy:
      fail-fast: false
      matrix:
        part: [checks, backup, changes, hosts, recover, other, timed]
    env:
      CARGO_INCREMENTAL: "0"
      CARGO_PROFILE_DEV_DEBUG: "0"
      ETCDSH_RECOVER_SEED: ${{ github.run_number }}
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
      - run: cargo xtask test --full --part ${{ matrix.part }}

  advisories:
    timeout-minutes: 30
    runs-on: ubuntu-24.04
    steps:
      - uses: actions/checkout@v6
        with:
          persist-credentials: false
      - run: rustup toolchain install
      - run: cargo xtask dependencies --advisories
