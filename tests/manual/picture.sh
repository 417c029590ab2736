# The bash session in the picture of the README. Its last line tells the test that it has ended, and is not drawn.
set -eu
trap 'printf "status $? ended"' EXIT
export ETCDSH_PROFILE=sandbox

show() {
    printf '\e[1m$ %s\e[0m\n' "$*"
    "$@"
}

etcdsh sandbox break infra3 --how wiped --leave-stopped --quiet
etcdsh sandbox break infra2 --how killed --quiet
show etcdsh health --columns name,verdict,state || [ $? = 4 ]
echo
show etcdsh cluster recover
