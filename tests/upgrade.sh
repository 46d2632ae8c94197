#!/usr/bin/env bash
# Upgrades a cluster of the last release to the current source, node by node and under load: `bash tests/upgrade.sh`.
#
# Three nodes of the release's example `chat` run with stores on the loopback interface. `torture` drains
# one after the other, and starts the current `chat` on its store. It fails if a message is lost or comes twice, or if
# the nodes do not form one cluster after each step. Then `upgrade-licensed.sh` runs both versions under a licence.
# `upgrade.mjs` also upgrades an `App` while clients make calls. That needs Node, and `npm ci --prefix tests/clients`.
# `upgrade-maps.mjs` takes a map through an upgrade and a rollback.
# A test also lets both versions share a database while its schema is updated. That needs PostgreSQL.
#
# The release's source comes from git, and its build stays in `target/released`. Two variables concern the current
# programs:
#
#     PROFILE             their cargo profile, by default `test`
#     EXAMPLES_ARE_BUILT  if set, the workspace's examples and binaries are built already
set -euo pipefail
cd "$(dirname "$0")/.."

root=$PWD
commit=$(<tests/released/commit)
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
released=$target/released/$commit
old=$released/target/debug/examples
profile=${PROFILE:-test}
case $profile in
    dev | test) current=$target/debug ;;
    *) current=$target/$profile ;;
esac

mkdir -p "$released"
git archive "$commit" | tar -x -C "$released"
(
    cd "$released"
    cp -p "$root/tests/released/app.rs" examples/released-app.rs
    cp -p "$root/tests/released/orders.rs" examples/released-orders.rs
    CARGO_INCREMENTAL=0 CARGO_PROFILE_DEV_DEBUG=0 cargo build --locked --target-dir target --features sqlx-0_9 \
        --example chat --example released-app --example released-orders
)

# These options are those of `tests/all.sh --build`, whose build is used again.
if [[ -z ${EXAMPLES_ARE_BUILT:-} ]]; then
    cargo build --workspace --all-features --profile "$profile" \
        --example chat --example license --example torture --bin released-app
fi

"$current/examples/torture" --upgrade-from "$old/chat" \
    --nodes 3 --rounds 3 --fault drain --store --rate 200

node tests/clients/drivers/script/upgrade.mjs "$old/released-app" "$current/released-app"
node tests/clients/drivers/script/upgrade-maps.mjs "$old/released-app" "$current/released-app"

RELEASED_ORDERS=$old/released-orders cargo test --workspace --all-features --profile "$profile" --test external \
    -- --ignored nodes_of_both_versions_serve_one_database

bash tests/upgrade-licensed.sh "$old/chat" "$current/examples/chat" "$current/examples/license"
