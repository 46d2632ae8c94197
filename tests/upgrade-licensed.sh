#!/usr/bin/env bash
# Runs licensed nodes of the last release next to those of the current source. `tests/upgrade.sh` calls this.
#
#     bash tests/upgrade-licensed.sh OLD_CHAT NEW_CHAT LICENSE_TOOL
#
# It takes about a minute, and needs curl.
set -euo pipefail

old=$(realpath "$1")
new=$(realpath "$2")
tool=$(realpath "$3")
folder=$(mktemp -d)
cd "$folder"
declare -A pids

finish() {
    local status=$?
    kill -KILL $(jobs -p) 2> /dev/null || true
    if ((status != 0)); then tail -n 30 ./*.log; fi
    rm -rf "$folder"
}
trap finish EXIT

# Waits until a command succeeds.
eventually() {
    local end=$((SECONDS + 90))
    until "$@"; do
        ((SECONDS < end)) || { echo "timed out: $*"; return 1; }
        sleep 0.1
    done
}

# start NAME PROGRAM OPTION...
start() {
    "${@:2}" --http 127.0.0.1:0 --cluster "licensed-$$" --secret secret --license-key a/vendor.pub > "$1.out" 2> "$1.log" &
    pids[$1]=$!
}

stop() {
    kill -TERM "${pids[$1]}"
    wait "${pids[$1]}"
}

# Succeeds if the status and the text of the node's /healthz match a pattern.
answers() {
    local url answer
    [[ -e $1.out ]] || return 1
    url=$(sed -n 's/^listening //p' "$1.out")
    [[ -n $url ]] && answer=$(curl -si --noproxy '*' --max-time 5 "$url/healthz") && [[ $answer == HTTP/1.1\ $2 ]]
}

is_refused() {
    local status=0
    eventually grep -qs '^chat: all 2 licensed nodes are running' "$1.log"
    wait "${pids[$1]}" || status=$?
    ((status == 3))
}

"$tool" keygen --out a > /dev/null
"$tool" issue --key a/vendor.key --customer Example --nodes 2 --spare 0 --days 365 --out two > /dev/null

echo "old and new nodes share the seats of a new licence, and no spare seat"
start old1 "$old" --license two
eventually answers old1 '200*'
start new1 "$new"
eventually answers new1 '200*'
start extra-old "$old"
is_refused extra-old
start extra-new "$new"
is_refused extra-new

echo "a new standby takes the seat of an old node"
start new2 "$new" --standby
eventually answers new2 '503*waiting for a free*'
stop old1
eventually answers new2 '200*'
stop new2
stop new1
