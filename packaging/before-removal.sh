#!/bin/sh
# Disables the units that run this package's binary. dpkg passes `remove` and rpm `0`; an upgrade leaves them enabled.
set -e
case "$1" in
    remove | 0) ;;
    *) exit 0 ;;
esac
for link in /etc/systemd/system/*.wants/etcdsh-*; do
    unit=$(readlink "$link") || continue
    # `maintain --install` may have written the unit for a binary at another path.
    grep -Eqs '^ExecStart="?/usr/bin/etcdsh[" ]' "${unit%.*}.service" || continue
    if [ -d /run/systemd/system ]; then
        @SYSTEMCTL@ stop "${link##*/}" || true
    fi
    rm -f "$link"
done
