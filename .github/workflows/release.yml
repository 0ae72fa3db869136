# Builds and tests the wheel and the npm packages for each platform, and builds the archives and Debian packages.
# It keeps them as artifacts, and publishes nothing.
name: Release

on:
  push:
    tags: ["v*"]
  workflow_dispatch:

permissions:
  contents: read

jobs:
  packages:
    name: ${{ matrix.platform }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: linux-x64, runner: ubuntu-24.04, libc: gnu }
          - { platform: linux-x64-musl, runner: ubuntu-24.04, libc: musl }
          - { platform: linux-arm64, runner: ubuntu-24.04-arm, libc: gnu }
          - { platform: linux-arm64-musl, runner: ubuntu-24.04-arm, libc: musl }
          - { platform: darwin-arm64, runner: macos-15 }
          - { platform: darwin-x64, runner: macos-15-intel }
          - { platform: win32-x64, runner: windows-2025 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    defaults:
      run:
        shell: bash
    env:
      RUSTUP_TOOLCHAIN: "1.100"
      # The Windows runner has no NASM.
      AWS_LC_SYS_PREBUILT_NASM: "1"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version: "3.11"
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - name: Build the binary for Linux
        if: matrix.libc
        env:
          LIBC: ${{ matrix.libc }}
        run: |
          rustup target add "$(uname -m)-unknown-linux-$LIBC"
          pip install -r services/cli/release/requirements.txt
          binary=$(services/cli/release/build-linux "$LIBC")
          echo "BINARY=$binary" >>"$GITHUB_ENV"
      - name: Build the packages
        run: python services/cli/release/packages.py ${BINARY:+--binary "$BINARY"}
      - name: Build the archive, and on Linux the Debian package
        if: runner.os != 'Windows'
        run: python services/cli/release/release.py ${BINARY:+--binary "$BINARY"}
      - name: Install the packages, and run a first service
        if: matrix.libc != 'musl'
        env:
          PYTHONPATH: tests
        run: python -m e2e.languages.installed target/packages
      - name: Install the packages on Alpine, and run a first service
        if: matrix.libc == 'musl'
        run: >-
          docker run --rm --volume "$PWD:/qmesh:ro" --workdir /qmesh node:26-alpine
          sh -c 'apk add python3 && PYTHONPATH=tests python3 -B -m e2e.languages.installed target/packages'
      - uses: actions/upload-artifact@v7
        with:
          name: packages-${{ matrix.platform }}
          path: target/packages
          if-no-files-found: error
      - uses: actions/upload-artifact@v7
        if: runner.os != 'Windows'
        with:
          name: release-files-${{ matrix.platform }}
          path: target/release-files
          if-no-files-found: error
