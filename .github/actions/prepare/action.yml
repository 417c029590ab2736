name: Prepare
description: Installs what `cargo xtask` needs in a Debian 12 container with rustup, and restores its cache of tools.
runs:
  using: composite
  steps:
    - shell: bash
      run: |
        apt-get update
        apt-get install --yes --no-install-recommends binutils e2fsprogs iproute2 openssh-client procps strace systemd zstd
        git config --global --add safe.directory "$GITHUB_WORKSPACE"
        rustup toolchain install
    - uses: actions/setup-go@v6
      with:
        go-version: "1.27"
        cache: false
    - uses: actions/setup-python@v6
      with:
        python-version: "3.15"
    - uses: actions/cache@v5
      with:
        path: ~/.cache/etcdsh
        key: tools-${{ github.job }}-${{ hashFiles('xtask/src/setup/**', 'xtask/etcd/**', 'xtask/site/requirements.txt', 'nu-plugin/nushell-versions.txt') }}
