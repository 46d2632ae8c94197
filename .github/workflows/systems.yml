# Runs the commands of the README on Linux, macOS and Windows, and the Compose file on Linux.
# `.ci/run` has the checks that need other software.
name: systems

on:
  push:
    branches: [main]
  pull_request:
  workflow_dispatch:

permissions:
  contents: read

jobs:
  readme:
    strategy:
      fail-fast: false
      matrix:
        os: [ubuntu-latest, macos-latest, windows-latest]
    runs-on: ${{ matrix.os }}
    timeout-minutes: 90
    defaults:
      run:
        shell: bash
    steps:
      - uses: actions/checkout@v5
      - uses: actions/setup-node@v5
        with:
          node-version: 26
      - name: Install Rust
        run: |
          rustup toolchain install 1.100 --profile minimal --no-self-update
          rustup default 1.100
      - name: Start hello twice, and kill the first
        run: bash .ci/readme hello
      - name: Start board twice, and kill the first
        run: bash .ci/readme board
      - name: Run the everyday tests
        if: ${{ !cancelled() }}
        run: cargo test --no-fail-fast

  compose:
    runs-on: ubuntu-latest
    timeout-minutes: 60
    steps:
      - uses: actions/checkout@v5
      - name: Build the image, and run three nodes behind nginx through a deploy and a kill
        run: bash .ci/compose
