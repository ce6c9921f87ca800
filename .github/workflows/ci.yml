# The gate for every change, and the soak tests every night. CONTRIBUTING.rst explains both.
name: CI

on:
  push:
    branches: [main]
  pull_request:
  schedule:
    - cron: "17 1 * * *"
  workflow_dispatch:

permissions:
  contents: read

concurrency:
  group: ${{ github.event_name }}-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    name: ${{ github.event_name == 'schedule' && 'soak' || 'gate' }}
    runs-on: ubuntu-24.04
    timeout-minutes: ${{ github.event_name == 'schedule' && 355 || 90 }}
    container:
      image: debian:12
      # The tests mount small file systems, create network namespaces and leave orphans to reap.
      options: --privileged --init
    steps:
      - name: Install what the next steps need
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends bzip2 ca-certificates git make python3-venv
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v7
        with:
          # The upgrade tests install earlier releases from the history.
          fetch-depth: 0
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v3
        with:
          micromamba-binary-path: /usr/local/bin/micromamba
          init-shell: none
          generate-run-shell: false
      - if: github.event_name != 'schedule'
        run: .ci/run
      - if: github.event_name == 'schedule'
        run: make soak
      - if: github.event_name == 'schedule'
        run: make rpm && make rpm ARCH=aarch64
      - if: github.event_name == 'schedule'
        uses: actions/upload-artifact@v7
        with:
          name: archives
          path: dist
          retention-days: 7
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failures
          path: |
            build/chaos
            simulation-failures
          if-no-files-found: ignore
