# Runs in bash before the blocks of the tutorial.
set -euxo pipefail
trap '[ $? = 0 ] || { set +e; kill $(jobs -p); cat follow.log; etcdsh sandbox stop; }' EXIT

expect_code() {
    local code=0
    "${@:2}" || code=$?
    [ "$code" = "$1" ]
}

# Checks the value at a whole second, by default at the end of the recovery window.
backup_has() {
    local time=${2:-$(etcdsh backup list backups --columns restorable_to -o raw | sort | tail -n 1)}
    [ "$(etcdsh get /app/greeting --db backups --at "${time:0:19}Z" -o raw)" = "$1" ]
}

# No fixed time is enough under load, so each pause of the tutorial waits for its condition instead.
conditions=('backup_has hello' 'backup_has "hello again"' 'backup_has "hello again" "$before"')
sleep() {
    local deadline=$((SECONDS + 120))
    until eval "${conditions[0]}"; do
        [ $SECONDS -lt $deadline ]
        command sleep 1
    done
    conditions=("${conditions[@]:1}")
}
