#!/bin/sh
# Builds a Linux program for the empty container of the Dockerfile: target/static/rumormill. Elsewhere, use a wheel: a static
# glibc can crash when it loads a distribution's modules to look up a name.
set -eu
cd "$(dirname "$0")/../.."
host=$(rustc -vV | sed -n 's/^host: //p')
# Naming the target keeps the flag away from build scripts and macros.
RUSTFLAGS='-C target-feature=+crt-static' \
    cargo build --release --bin rumormill --features language --target "$host" --target-dir target/static "$@"
cp "target/static/$host/release/rumormill" target/static/rumormill
cp LICENSE-APACHE LICENSE-MIT target/static
python3 node/packaging/notices.py "$host" --static > target/static/LICENSE-THIRD-PARTY
ls -lh target/static/rumormill
