# What `.ci/run` and `.ci/long` share: timed steps, and a summary. A failed step does not stop the others.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

export CI=true
export CARGO_TERM_COLOR=never
export DEBIAN_FRONTEND=noninteractive
# Test programs and examples are large: without these, the build takes twice the disk.
export CARGO_INCREMENTAL=0
export CARGO_PROFILE_DEV_DEBUG=0
began=$SECONDS

logs=$(mktemp -d)
trap 'rm -rf "$logs"' EXIT

# Runs a command under a name, and says how long it took.
step() {
    local name=$1 from=$SECONDS status
    shift
    printf '\n=== %s\n' "$name"
    # Not as a condition: `set -e` would have no effect within the step.
    set +e
    (set -e; "$@") </dev/null
    status=$?
    set -e
    ((status == 0)) || echo "$name" >>"$logs/failed"
    printf '=== %s: %d s (%d s in all), status %d\n' "$name" $((SECONDS - from)) $((SECONDS - began)) "$status" | tee -a "$logs/times"
}

# Lists the steps with their times, and fails if one of them has.
finish() {
    printf '\n%s\n' "$(cat "$logs/times")"
    if [[ -e $logs/failed ]]; then
        printf '\n=== FAILED after %d s:\n%s\n' $((SECONDS - began)) "$(cat "$logs/failed")" >&2
        exit 1
    fi
    printf '\n=== all is well after %d s\n' $((SECONDS - began))
}

system() {
    local wanted=()
    command -v node >/dev/null && command -v npm >/dev/null || wanted+=(nodejs npm)
    command -v chromium >/dev/null || wanted+=(chromium)
    command -v firefox-esr >/dev/null || wanted+=(firefox-esr)
    # For the cases of Autobahn.
    python3 -c "import ensurepip, venv" 2>/dev/null || wanted+=(python3-venv)
    # For hosts in network namespaces.
    command -v ip >/dev/null && command -v tc >/dev/null || wanted+=(iproute2)
    # For what it says of our metrics and rules.
    command -v promtool >/dev/null || wanted+=(prometheus)
    # The runtime of the fuzzers is C++.
    command -v c++ >/dev/null || wanted+=(g++)
    install_packages "${wanted[@]}"
}

install_packages() {
    if (($# == 0)); then
        echo "nothing is missing"
        return
    fi
    if [[ $(id -u) != 0 ]]; then
        echo "missing, and only root can install it: $*" >&2
        return 1
    fi
    apt-get update -qq
    apt-get install -qq -y --no-install-recommends "$@" >/dev/null
    echo "installed: $*"
}
