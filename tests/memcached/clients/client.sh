#!/usr/bin/env bash
# Drives libmemcached's tools. mod.rs describes the arguments and the input.
set -Eeuo pipefail
trap 'echo "line $LINENO failed" >&2' ERR

IFS=, read -ra servers <<<"$2"
options=()
[ "$1" = tools-text ] || options+=(--binary)
[ -z "${TEST_PASSWORD-}" ] || options+=(--username app --password "$TEST_PASSWORD")
export MEMCACHED_SERVERS=$2

mc() { "memc$1" "${options[@]}" "${@:2}"; }
fails() { ! "$@" 2>/dev/null; }

# store KEY VALUE OPTION...: memccp takes the key from the name of a file.
store() (
    work=$(mktemp -d)
    trap 'rm -r "$work"' EXIT
    printf %s "$2" >"$work/$1"
    mc cp "${@:3}" "$work/$1"
)

features() {
    [ -n "${TEST_PASSWORD-}" ] || memcping
    store file first --add
    fails store file second --add
    store file third --replace --flags 123 --expire 600
    mc touch --expire 900 file
    mc exist file
    [ "$(mc cat --flags file)" = $'123\nthird' ]
    [[ $(mc stat) = *"curr_items: 1"* ]]
    mc rm file
    fails mc exist file
    mc slap --test mget --execute-number 20 >/dev/null
    store file fourth --add
    mc flush
    fails mc cat file
}

request() {
    case $1 in
        set) store "$2" "$2" --flags 7 ;;
        get) [ "$(mc cat --flags "$2")" = $'7\n'"$2" ] ;;
    esac
}

failures=0
while read -r verb key; do
    if [ "$verb" = features ]; then
        features
    elif ! request "$verb" "$key"; then
        # The tools have no failover.
        MEMCACHED_SERVERS=${servers[failures++ % ${#servers[@]}]}
        echo false
        continue
    fi
    echo true
done
