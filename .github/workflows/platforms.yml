# Runs README's two commands in a fresh checkout on each platform, without a cache, and reports their times.
name: Platforms

on:
  schedule:
    - cron: "43 4 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  readme:
    name: ${{ matrix.platform }}
    strategy:
      fail-fast: false
      matrix:
        include:
          - { platform: Linux on x86-64, runner: ubuntu-24.04 }
          - { platform: Linux on Arm, runner: ubuntu-24.04-arm }
          - { platform: macOS, runner: macos-15 }
          - { platform: Windows, runner: windows-2025 }
    runs-on: ${{ matrix.runner }}
    timeout-minutes: 120
    defaults:
      run:
        shell: bash
    env:
      RUSTUP_TOOLCHAIN: "1.100"
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - run: rustup toolchain install "$RUSTUP_TOOLCHAIN" --profile minimal --no-self-update
      - name: Use OpenSSL instead of the system's LibreSSL, for Ed25519 certificates
        if: runner.os == 'macOS'
        run: |
          brew install openssl@3
          echo "$(brew --prefix openssl@3)/bin" >>"$GITHUB_PATH"
      - name: Run the demo and the tests
        run: |
          status=0
          measure() {
            local began=$SECONDS result=passed
            "$@" || { result=failed; status=1; }
            echo "| \`$*\` | $result | $((SECONDS - began)) s | $(du -sm target | cut -f1) MiB |" >>"$GITHUB_STEP_SUMMARY"
          }
          printf '| Command | Result | Time, with the build | Size of target/ |\n|---|---|--:|--:|\n' >>"$GITHUB_STEP_SUMMARY"
          measure cargo demo
          measure cargo test --workspace
          exit "$status"
