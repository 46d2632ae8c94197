#!/usr/bin/env bash
# Upgrades a cluster of a released commit to the current source, node by node and under load.
#
#     bash tests/upgrade.sh [COMMIT]
#
# Three nodes of the commit's example `chat` run with stores on the loopback interface. The example `torture` drains
# one after the other, and starts the current `chat` on its store. It fails if a message is lost or comes twice, or if
# the nodes do not form one cluster after each step. Then `upgrade-licensed.sh` runs both versions under a licence.
# `bash .ci/long upgrade` runs it for each released commit.
set -euo pipefail
cd "$(dirname "$0")/.."

root=$PWD
commit=$(git rev-parse --short=12 --verify "${1:-c314758e}^{commit}")
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
released=$target/released
old_chat=$released/chat-$commit

# All commits share one target folder, so their dependencies are built once. Cargo detects changes by the times of
# files: without `--touch`, it would take the build of another commit for fresh.
if [[ ! -x $old_chat ]]; then
    rm -rf "$released/source"
    mkdir -p "$released/source"
    git archive "$commit" | tar -x --touch -C "$released/source"
    (
        cd "$released/source"
        # Without a workspace of its own, cargo takes the copy for a member of ours.
        grep -q '^\[workspace\]' Cargo.toml || printf '\n[workspace]\n' >> Cargo.toml
        # Dependencies are shared only if their profiles are the same, so each commit gets ours.
        sed -i '/^\[profile\./,/^$/d' Cargo.toml
        sed -n '/^\[profile\.dev/,/^$/p' "$root/Cargo.toml" >> Cargo.toml
        CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 cargo build --locked --example chat --target-dir "$released/target"
    )
    mv "$released/target/debug/examples/chat" "$old_chat"
fi

# These options are those of `tests/all.sh --build`, whose build is used again.
cargo build --workspace --all-features --profile test --example chat --example license --example torture

"$target/debug/examples/torture" --upgrade-from "$old_chat" \
    --nodes 3 --rounds 3 --fault drain --store --rate 200

is_recent=0
if git merge-base --is-ancestor c314758e "$commit"; then is_recent=1; fi
IS_RECENT=$is_recent bash tests/upgrade-licensed.sh "$old_chat" "$target/debug/examples/chat" "$target/debug/examples/license"
