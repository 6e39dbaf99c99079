# Runs .ci/run on each change, all suites once a week, and packaging/release on each tag of a version. Publishing is left
# to the owner.
name: ci

on:
  pull_request:
  push:
    branches: [main]
    tags: ["v*"]
  schedule:
    - cron: "17 2 * * 0"

permissions:
  contents: read

jobs:
  run:
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      # A fixed version, because a new lint would fail unchanged code.
      image: rust:1.95-bookworm
      # The suites need io_uring, mounts and network namespaces. Overlay mounts need a /tmp that is no overlay itself.
      options: --privileged --init --volume /tmp
    steps:
      - uses: actions/checkout@v4
        with:
          # .ci/lint reads the history.
          fetch-depth: 0
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
      - run: git config --global --add safe.directory "$GITHUB_WORKSPACE" && rustup component add clippy rustfmt
      # The record of .ci/choose.
      - uses: actions/cache@v4
        with:
          path: target/ci-history.json
          key: ci-history-${{ github.run_id }}
          restore-keys: ci-history-
      - if: github.ref_type != 'tag'
        run: .ci/run ${{ github.event_name == 'schedule' && 'all' || '' }}
      - if: github.ref_type == 'tag'
        run: packaging/release
      - if: github.ref_type == 'tag'
        uses: actions/upload-artifact@v4
        with:
          name: ringkeeper-${{ github.ref_name }}
          path: target/dist
          if-no-files-found: error
