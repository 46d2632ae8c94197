# What `.ci/run`, `.ci/release` and `.ci/hunt` share: timed steps, and a summary. A failed step does not stop the others.

set -euo pipefail
cd "$(dirname "${BASH_SOURCE[0]}")/.."

export CI=true
export CARGO_TERM_COLOR=never
export DEBIAN_FRONTEND=noninteractive
export FULL_TIER=1
# The packages outside the workspace do not have its profile.
export CARGO_INCREMENTAL=0
export CARGO_PROFILE_DEV_DEBUG=0
began=$SECONDS

logs=$(mktemp -d)
job=
trap '[[ -z $job ]] || kill -- "-$job" 2>/dev/null || true; rm -rf "$logs"' EXIT

# Starts a command as the one background job. It ends with this script.
start_job() {
    set -m # The job gets its own process group, so that it can be ended as a whole.
    "$@" </dev/null >"$logs/job" 2>&1 &
    job=$!
    set +m
}

# Waits for the background job, and prints its output.
finish_job() {
    renice 0 -g "$job" >/dev/null 2>&1 || true # Only root may. On a busy machine, a job with a low priority starves.
    wait "$job"
    job=
    cat "$logs/job"
}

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

stop_if_failed() {
    [[ -e $logs/failed ]] || return 0
    [[ -z $job ]] || cat "$logs/job"
    finish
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

# Exits unless each argument is one of `PARTS`.
check_parts() {
    local part
    for part in "$@"; do
        [[ " ${PARTS[*]} " == *" $part "* ]] || { echo "there is no part '$part': choose from ${PARTS[*]}" >&2; exit 2; }
    done
}

# The tests of `tests/whole` that take `FIRST` and `SEEDS`.
WHOLE_RUNS=(absences::nothing apart:: channels::rights deploys::ready deploys::stops::each honest::nodes keys::
    licensed::a_customer maps:: nodes_agree ordinary:: pushes::each silence::nodes_that_start transports::every)

# Runs tests of `tests/proto`.
test_core() {
    cargo test --no-fail-fast --manifest-path tests/proto/Cargo.toml --target-dir target/proto "$@"
}

# Runs tests of `tests/whole`, with optimized code.
test_whole() {
    cargo test --workspace --all-features --profile full --test whole -- --include-ignored --show-output "$@"
}

build_optimized() {
    cargo build --quiet --workspace --all-features --profile full --test '*' --bins --examples
    test_core --quiet --no-run
}

# run_deployment DRIVER EXAMPLE ARGUMENT...: runs an optimized example behind a shipped proxy file, in its own network.
run_deployment() {
    bash tests/clients/support/isolated.sh node "tests/clients/drivers/script/$1.mjs" "$PWD/target/full/examples/$2" "${@:3}"
}

install_software() {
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
    bash tests/all.sh --install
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
