name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

env:
  # .ci/api reads the rustdoc JSON of this version.
  RUSTUP_TOOLCHAIN: "1.100.1"

jobs:
  checks:
    name: ${{ matrix.name }}
    strategy:
      matrix:
        include:
          - { name: lint, steps: format clippy documentation linters }
          - { name: test, steps: build tests }
    runs-on: ubuntu-24.04
    timeout-minutes: 45
    # The tests install Debian 12's packages, and create namespaces and loop devices.
    container:
      image: rust:1.100.1-bookworm
      options: --privileged --init
    steps:
      - uses: actions/checkout@v4
      - uses: actions/setup-node@v4
        with:
          node-version: 26
      - uses: actions/cache@v4
        with:
          path: target
          key: ${{ matrix.name }}-${{ env.RUSTUP_TOOLCHAIN }}-${{ hashFiles('Cargo.lock', 'Cargo.toml') }}
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - run: .ci/run ${{ matrix.steps }}

  dependencies:
    runs-on: ubuntu-24.04
    timeout-minutes: 20
    steps:
      - uses: actions/checkout@v4
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal
      - run: cargo install --locked --debug cargo-deny@0.19.0
      - run: .ci/deny
      - run: .ci/deny advisories
