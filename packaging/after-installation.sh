#!/bin/sh
# Restarts the running continuous backups that use this package's binary, so that an upgrade takes effect.
# A running `maintain` is left to finish; its timer starts the new binary next time.
set -ef
# The command fails if systemd is not running, as in a container.
units=$(systemctl list-units --plain --full --no-legend --state=active 'etcdsh-follow@*.service' 2>/dev/null) || exit 0
# The package may have changed the unit files.
systemctl daemon-reload || true
for unit in $(printf '%s\n' "$units" | awk '{ print $1 }'); do
    # `maintain --install` may have written the unit for a binary at another path.
    case "$(systemctl show --property=ExecStart "$unit")" in
        *"path=/usr/bin/etcdsh "*) @SYSTEMCTL@ try-restart "$unit" || true ;;
    esac
done
