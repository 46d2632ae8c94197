#!/usr/bin/env bash
# Upgrades a cluster of a released commit to the current source, node by node and under load.
#
#     bash tests/upgrade.sh [COMMIT]
#
# The commit is 0.2.0 (`f73b5736`) or a later one, by default 0.2.1 (`0c105a58`).
#
# Three nodes of the commit's example `chat` run with stores on the loopback interface. `torture` drains
# one after the other, and starts the current `chat` on its store. It fails if a message is lost or comes twice, or if
# the nodes do not form one cluster after each step. Then `upgrade-licensed.sh` runs both versions under a licence.
# `upgrade.mjs` also upgrades an `App` while clients make calls. That needs Node, and `npm ci --prefix tests/clients`.
# `upgrade-maps.mjs` takes a map through an upgrade and a rollback.
# From 0.2.1 on, a test also lets both versions share a database while its schema is updated. That needs PostgreSQL.
#
# `bash .ci/release upgrade` runs this for the oldest and the newest commit in `RELEASED`. The commit's programs stay
# in `target/released`. Two variables concern the current programs:
#
#     PROFILE             their cargo profile, by default `test`
#     EXAMPLES_ARE_BUILT  if set, the workspace's examples and binaries are built already
set -euo pipefail
cd "$(dirname "$0")/.."

root=$PWD
commit=$(git rev-parse --short=12 --verify "${1:-0c105a58}^{commit}")
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
released=$target/released
old_chat=$released/chat-$commit
old_app=$released/app-$commit
old_orders=$released/orders-$commit
profile=${PROFILE:-test}
case $profile in
    dev | test) current=$target/debug ;;
    *) current=$target/$profile ;;
esac

if ! git merge-base --is-ancestor f73b5736 "$commit"; then
    echo "cannot upgrade from $commit: name f73b5736, which is 0.2.0, or a later commit" >&2
    exit 2
fi

has_postgres() { git merge-base --is-ancestor 0c105a58 "$commit"; }

# All commits share one target folder, so their dependencies are built once. Cargo detects changes by the times of
# files: without `--touch`, it would take the build of another commit for fresh.
if [[ ! -x $old_chat || ! -x $old_app ]] || { has_postgres && [[ ! -x $old_orders ]]; }; then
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
        cp "$root/tests/released/f73b5736/app.rs" examples/released-app.rs
        examples=(--example chat --example released-app)
        if has_postgres; then
            cp "$root/tests/released/0c105a58/orders.rs" examples/released-orders.rs
            examples+=(--example released-orders --features sqlx-0_9)
        fi
        CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 cargo build --locked "${examples[@]}" --target-dir "$released/target"
    )
    mv "$released/target/debug/examples/chat" "$old_chat"
    mv "$released/target/debug/examples/released-app" "$old_app"
    if has_postgres; then
        mv "$released/target/debug/examples/released-orders" "$old_orders"
    fi
fi

# These options are those of `tests/all.sh --build`, whose build is used again.
if [[ -z ${EXAMPLES_ARE_BUILT:-} ]]; then
    cargo build --workspace --all-features --profile "$profile" \
        --example chat --example license --example torture --bin released-app --bin map-site
fi

"$current/examples/torture" --upgrade-from "$old_chat" \
    --nodes 3 --rounds 3 --fault drain --store --rate 200

# A commit between releases has no script in `tests/released`.
script=${commit:0:8}
[[ -d tests/released/script/$script ]] || script=f73b5736
node tests/clients/drivers/script/upgrade.mjs "$old_app" "$current/released-app" "$script"
node tests/clients/drivers/script/upgrade-maps.mjs "$old_app" "$current/map-site"

if has_postgres; then
    RELEASED_ORDERS=$old_orders cargo test --workspace --all-features --profile "$profile" --test external \
        -- --ignored nodes_of_both_versions_serve_one_database
fi

bash tests/upgrade-licensed.sh "$old_chat" "$current/examples/chat" "$current/examples/license"
