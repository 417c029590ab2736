name: Packages

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  package:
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
      - run: cargo xtask package --test
      - uses: actions/upload-artifact@v6
        with:
          name: packages
          path: target/package
          if-no-files-found: error
