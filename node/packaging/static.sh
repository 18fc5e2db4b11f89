#!/bin/sh
# Builds a Linux program that needs no libraries: target/static/rumormill. It runs on any distribution, and in an empty
# container. Pass it on with the LICENSE files beside it.
set -eu
cd "$(dirname "$0")/../.."
host=$(rustc -vV | sed -n 's/^host: //p')
# Naming the target keeps the flag away from build scripts and macros.
RUSTFLAGS='-C target-feature=+crt-static' \
    cargo build --release --bin rumormill --features language --target "$host" --target-dir target/static "$@"
cp "target/static/$host/release/rumormill" target/static/rumormill
cp LICENSE-APACHE LICENSE-MIT target/static
python3 node/packaging/notices.py "$host" > target/static/LICENSE-THIRD-PARTY
ls -lh target/static/rumormill
