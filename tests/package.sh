#!/usr/bin/env bash
# Checks that the crate and the npm package work outside the checkout. The README's program is built against the
# packed crate, and the packed npm package chats with it. `bash .ci/release package` runs this.
set -euo pipefail
cd "$(dirname "$0")/.."

root=$PWD
target=$(realpath -m "${CARGO_TARGET_DIR:-target}")
home=$(mktemp -d)
server=
trap '[[ -z $server ]] || kill "$server" || true; rm -rf "$home"' EXIT

# Prints the packed README's first block of code in this language.
readme() {
    sed -n '/^```'"$1"'/,/^```$/{/^```$/q;/^```/!p}' "$home/exosphere/README.md"
}

cargo publish --package exosphere --dry-run --allow-dirty --target-dir "$target"
cargo package --package exosphere --no-verify --allow-dirty --target-dir "$home"
mkdir -p "$home/exosphere" "$home/app/src"
tar -x --touch --strip-components 1 -f "$home"/package/exosphere-*.crate -C "$home/exosphere"
if find "$home/exosphere" -name node_modules -o -name target | grep .; then
    echo "the crate must not contain these folders: correct 'include' in Cargo.toml" >&2
    exit 1
fi

cd "$home/app"
npm pack --offline --loglevel=error "$root/src/server/script"
npm install --offline --loglevel=error --prefix . ./exosphere-*.tgz

cp ../exosphere/Cargo.lock .
{
    printf '[package]\nname = "readme"\nedition = "2024"\n\n[workspace]\n\n'
    readme toml | sed 's|/path/to/exosphere|../exosphere|'
} >Cargo.toml
readme rust >src/main.rs
readme html >src/page.html
cargo build --target-dir "$target"

ADDR=$(node --eval 'const probe = net.createServer().listen(0, "127.0.0.1", () => {
  console.log(`127.0.0.1:${probe.address().port}`);
  probe.close();
})')
export ADDR
# In its own home, the node makes a new secret, and so joins no other cluster.
HOME=$home XDG_RUNTIME_DIR=$home EXOSPHERE_HTTP=$ADDR "$target/debug/readme" &
server=$!

# The client retries until the node listens.
timeout --verbose 120 node --input-type=module <<'END'
import assert from "node:assert/strict";
import { connect } from "exosphere";

const client = connect(`http://${process.env.ADDR}/live?user=ana`, { onError: ({ message }) => console.log(message) });
const lobby = client.subscribe("/chat/lobby");
const [heard] = await Promise.all([new Promise((resolve) => lobby.on("said", resolve)), lobby.call("say", "hello")]);
assert.deepEqual(heard, { by: "ana", text: "hello" });
console.log("both packages work");
process.exit();
END
