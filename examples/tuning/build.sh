#!/usr/bin/env bash
# Builds the program in the current folder with profile-guided optimization. It needs Linux or macOS.
#
#   bash /path/to/exosphere/examples/tuning/build.sh [OPTIONS OF THE LOAD] [-- OPTIONS OF CARGO]
#
# It builds the program with counters, runs two nodes of it under load, and builds it again with those counts.
# `--help` lists the options of the load. By default, that makes the calls of the README's page.

set -euo pipefail

fail() {
    echo "$1" >&2
    exit 1
}

here=$(cd "$(dirname "${BASH_SOURCE[0]}")" && pwd)
load_options=()
while (($# > 0)) && [[ $1 != -- ]]; do
    load_options+=("$1")
    shift
done
cargo_options=("${@:2}")

host=$(rustc --print host-tuple)
profdata=$(rustc --print sysroot)/lib/rustlib/$host/bin/llvm-profdata
[[ -x $profdata ]] || fail "llvm-profdata is missing: run 'rustup component add llvm-tools'"
mkdir -p "${CARGO_TARGET_DIR:-target}/tuned"
work=$(cd "${CARGO_TARGET_DIR:-target}/tuned" && pwd)

# Builds with a further flag for the compiler, and prints the path of the program.
# With `--target`, the flag does not reach build scripts and macros.
build() {
    local programs
    programs=$(
        cargo build --release --target "$host" --target-dir "$work" --config "target.$host.rustflags=['$1']" \
            --message-format json-render-diagnostics "${cargo_options[@]}" | sed -n 's/.*"executable":"\([^"]*\)".*/\1/p'
    ) || exit
    [[ -n $programs && $programs != *$'\n'* ]] || fail "choose one program, as with '-- --bin NAME'"
    echo "$programs"
}

[[ -z ${RUSTFLAGS+set} ]] || fail "RUSTFLAGS would hide this script's flags: set 'target.$host.rustflags' in .cargo/config.toml instead"
cargo build --locked --manifest-path "$here/Cargo.toml" --target-dir "$work"
load=("$work/debug/exosphere-tuning" "${load_options[@]}")
[[ " ${load_options[*]} " != *" --help "* ]] || exec "${load[@]}"
"${load[@]}" # Without a program, it only checks its options.

rm -rf "$work/counts"
program=$(build "-Cprofile-generate=$work/counts")
"${load[@]}" "$program"
"$profdata" merge --output "$work/profile.profdata" "$work/counts"
program=$(build "-Cprofile-use=$work/profile.profdata")
echo "the tuned program is $program"
