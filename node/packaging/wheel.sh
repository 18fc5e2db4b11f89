#!/bin/sh
# Builds the Python package with the static program inside: target/wheels/*.whl. It needs Linux 3.2, and no libraries.
set -eu
cd "$(dirname "$0")/../python"
target=$(cd ../.. && pwd)/target
host=$(rustc -vV | sed -n 's/^host: //p')
trap 'rm -f LICENSE-THIRD-PARTY' EXIT
python3 ../packaging/notices.py "$host" > LICENSE-THIRD-PARTY
# Naming the target keeps the flag away from build scripts and macros.
RUSTFLAGS='-C target-feature=+crt-static' \
    MATURIN_PEP517_ARGS="--target $host --compatibility manylinux2014" \
    python3 -m pip wheel --no-deps --wheel-dir "$target/wheels" .
ls -lh "$target"/wheels/*.whl
