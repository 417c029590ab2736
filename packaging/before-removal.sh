#!/bin/sh
# Turns off the units that run the program of this package. dpkg passes `remove` and rpm `0`; an upgrade leaves them on.
set -e
case "$1" in
    remove | 0) ;;
    *) exit 0 ;;
esac
for link in /etc/systemd/system/*.wants/etcdsh-*; do
    unit=$(readlink "$link") || continue
    # `maintain --install` may have written the unit for a program in another place.
    grep -Eqs '^ExecStart="?/usr/bin/etcdsh[" ]' "${unit%.*}.service" || continue
    if [ -d /run/systemd/system ]; then
        systemctl stop "${link##*/}" || true
    fi
    rm -f "$link"
done
