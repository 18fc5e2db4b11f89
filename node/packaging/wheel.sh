#!/bin/sh
# Builds the Python package with the program inside, into target/wheels. It needs `pip install 'maturin[zig]'`.
#
#   wheel.sh                          for this machine
#   wheel.sh TARGET [FLAGS]           for a target of Rust, with more flags of `maturin build`
#   wheel.sh source                   the source archive
#
# Wheels for Linux are linked against glibc 2.17, so they run on every distribution since 2014.
set -eu
cd "$(dirname "$0")/../python"
target=${1:-$(rustc -vV | sed -n 's/^host: //p')}
[ $# -eq 0 ] || shift
if [ "$target" = source ]; then
    exec maturin sdist --out ../../target/wheels
fi
case $target in *-linux-gnu) set -- --zig --compatibility manylinux2014 "$@" ;; esac
trap 'rm -f LICENSE-THIRD-PARTY' EXIT
"$(command -v python || command -v python3)" ../packaging/notices.py "$target" > LICENSE-THIRD-PARTY
maturin build --release --target "$target" --out ../../target/wheels "$@"
