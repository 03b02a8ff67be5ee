# Builds and tests the packages, and attaches them to the run. It publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  release:
    runs-on: ubuntu-latest
    container:
      # A build on a newer system needs a newer glibc than a release may.
      image: rust:1.100-bookworm
      # The package tests create mount and network namespaces.
      options: --privileged
    timeout-minutes: 360
    env:
      # The checkout belongs to the runner's user, and the container runs as root.
      GIT_CONFIG_COUNT: 1
      GIT_CONFIG_KEY_0: safe.directory
      GIT_CONFIG_VALUE_0: "*"
    steps:
      - uses: actions/checkout@v7
        with:
          # The test of `cargo install --git` pushes the commit, which needs the whole history.
          fetch-depth: 0
      # The package tests get some of their tools from conda-forge.
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
      # The comparison with the last release builds the SDKs.
      - uses: actions/setup-go@v7
        with:
          go-version: "1.27"
          cache: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: actions/setup-java@v5
        with:
          distribution: temurin
          java-version: 25
      - uses: stCarolas/setup-maven@v5
        with:
          maven-version: 3.10.3
      - run: cargo xtask release --check
      - uses: actions/upload-artifact@v7
        with:
          name: latitude
          # An artifact keeps no file modes and no empty directories, and the image needs both.
          path: target/dist.tar
          if-no-files-found: error
      # The tests of the ARM release use the x86-64 program from above.
      - uses: dtolnay/rust-toolchain@1.100.1
        with:
          targets: aarch64-unknown-linux-gnu
      - run: cargo xtask release --check --target aarch64-unknown-linux-gnu
      - uses: actions/upload-artifact@v7
        with:
          name: latitude-arm
          path: target/aarch64-unknown-linux-gnu/dist.tar
          if-no-files-found: error
