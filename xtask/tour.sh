# The tour of `cargo xtask try`: starts a sandbox, loses the quorum, recovers, and composes some steps.
# The caller stops the sandbox. `TOUR_NU` is the path of nu, if there is one.
set -eu
export ETCDSH_PROFILE=sandbox

bold='' plain=''
if [ -t 1 ] && [ -z "${NO_COLOR-}" ]; then bold='\033[1m' plain='\033[0m'; fi

say() {
    printf '\n# %s\n' "$1"
}

# Prints a command as you could type it, and runs it.
show() {
    printf '%b$ %s%b\n' "$bold" "$*" "$plain"
    "$@"
}

say 'Start three real etcd processes with TLS, and write a key.'
show etcdsh sandbox start --columns name,state,version,client_url
show etcdsh put /app/greeting hello --quiet

say 'Wipe the disk of one member, and kill another member.'
show etcdsh sandbox break infra3 --how wiped --leave-stopped --quiet
show etcdsh sandbox break infra2 --how killed --quiet

say 'The cluster has lost its quorum, and health ends with exit code 4.'
code=0
show etcdsh health --columns name,verdict,state || code=$?
[ "$code" = 4 ]

say 'One command inspects each member, makes a plan, and repairs the cluster.'
show etcdsh cluster recover

say 'All members are back, and so is the key.'
show etcdsh health --columns name,role,verdict
show etcdsh get /app/greeting --print-value-only

if [ -n "${TOUR_NU-}" ]; then
    say 'In Nushell, each result is typed data. This pipeline lists the followers by the size of their database.'
    pipeline='etcd status | where role == follower | sort-by db_size | select name db_size'
    printf '%b> %s%b\n' "$bold" "$pipeline" "$plain"
    "$TOUR_NU" --no-config-file --plugins "[\"$(command -v nu_plugin_etcd)\"]" --commands "$pipeline"
fi

say 'Rhai scripts make runbooks of the same operations. This one restarts each member, the leader last.'
script='for member in etcd.member_list().sort_by("is_leader") {
    print(etcd.member_restart(member).summary);
}'
printf '%b$ etcdsh run --quiet --allow maintain - <<END\n%s\nEND%b\n' "$bold" "$script" "$plain"
echo "$script" | etcdsh run --quiet --allow maintain -
