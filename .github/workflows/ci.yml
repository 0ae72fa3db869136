name: CI

on:
  push:
    branches: [main]
  pull_request:
  # Every step, once a day.
  schedule:
    - cron: "17 3 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.workflow }}-${{ github.event_name }}-${{ github.ref }}
  # A cancelled push would leave its changes unchecked.
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  ci:
    runs-on: ubuntu-latest
    timeout-minutes: 180
    # The steps install Debian packages, create network namespaces and run their own Docker daemon.
    container:
      image: rust:1.100-bookworm
      options: --privileged --init --shm-size 1g
    steps:
      - uses: actions/checkout@v7
        with:
          # The runner compares with earlier commits.
          fetch-depth: 0
          persist-credentials: false
      - uses: actions/setup-node@v7
        with:
          node-version: 26
      - uses: taiki-e/install-action@v2
        with:
          tool: cargo-deny@0.19.0,cargo-nextest,mdbook@0.5.2
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - if: github.event_name == 'push' || github.event_name == 'pull_request'
        run: .ci/run --keep-going --since "$BASE"
        env:
          BASE: ${{ github.event.pull_request.base.sha || github.event.before }}
      - if: github.event_name == 'schedule' || github.event_name == 'workflow_dispatch'
        run: .ci/run --keep-going --all
