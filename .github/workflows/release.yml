# Tests each change on three systems. A tag `vX.Y.Z` also runs the long sweeps, builds the wheels, tries each one, and publishes them.
name: release

on:
  push:
    branches: [main]
    tags: ["v*"]
  pull_request:

permissions:
  contents: read

env:
  # Windows runners have no assembler for the TLS library.
  AWS_LC_SYS_PREBUILT_NASM: "1"

defaults:
  run:
    shell: bash

jobs:
  linux:
    runs-on: ubuntu-24.04
    # Tests build networks of several hosts, which needs root.
    container:
      image: rust:1.100-bookworm
      options: --privileged
    steps:
      - uses: actions/checkout@v7
        with:
          # The pins are compared with those of each release.
          fetch-depth: 0
      # The container's user does not own the checkout.
      - run: git config --global --add safe.directory "$PWD"
      - run: rustup component add clippy rustfmt
      - run: .ci/run
      # It installs kubo, for the tests of public relays.
      - if: github.ref_type == 'tag'
        uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      - if: github.ref_type == 'tag'
        run: .ci/release

  others:
    strategy:
      fail-fast: false
      matrix:
        runner: [macos-15, windows-2025]
    runs-on: ${{ matrix.runner }}
    steps:
      - run: git config --global core.autocrlf false
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.12"
      - run: rustup default 1.100
      - run: cargo test --locked --lib -p rumormill -p rumormill-base -p rumormill-consensus -p rumormill-data -p rumormill-model -p rumormill-topology
      - run: pip install torch ./node/python
      - run: python tests/systems/installed.py

  build:
    if: github.ref_type == 'tag'
    strategy:
      matrix:
        include:
          - { runner: ubuntu-24.04, target: x86_64-unknown-linux-gnu }
          - { runner: ubuntu-24.04-arm, target: aarch64-unknown-linux-gnu }
          - { runner: windows-2025, target: x86_64-pc-windows-msvc }
          - { runner: macos-15, target: aarch64-apple-darwin }
          - { runner: ubuntu-24.04, target: source }
    runs-on: ${{ matrix.runner }}
    env:
      TARGET: ${{ matrix.target }}
    steps:
      - uses: actions/checkout@v7
      - uses: actions/setup-python@v7
        with:
          python-version: "3.12"
      - name: The tag is the version
        run: grep -q "^version = \"${GITHUB_REF_NAME#v}\"" Cargo.toml
      - name: Link the package's page to this repository
        run: |
          source="$GITHUB_SERVER_URL/$GITHUB_REPOSITORY"
          files="$source/blob/$GITHUB_REF_NAME"
          printf '\n[The manual](%s) has guides, results and limits.\n' "$files/README.md" >> node/python/README.md
          printf '\n[project.urls]\nSource = "%s"\nDocumentation = "%s"\nChangelog = "%s"\n' \
              "$source" "$files/README.md" "$files/CHANGELOG.md" >> node/python/pyproject.toml
      - run: rustup default 1.100
      - run: pip install 'maturin[zig]'
      - run: node/packaging/wheel.sh "$TARGET"
      - name: Try the installed package
        run: |
          pip install torch target/wheels/*
          python tests/systems/installed.py
      - uses: actions/upload-artifact@v7
        with:
          name: ${{ matrix.target }}
          path: target/wheels/*

  publish:
    needs: [linux, others, build]
    runs-on: ubuntu-24.04
    # The package's index must name this workflow and this environment as its trusted publisher.
    environment: pypi
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v8
        with:
          path: dist
          merge-multiple: true
      - uses: pypa/gh-action-pypi-publish@release/v1
