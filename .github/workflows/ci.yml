# The gate and the smoke tests for every change, and the soak tests every night.
# CONTRIBUTING.rst explains them.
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
    name: ${{ matrix.parts && format('soak ({0})', matrix.parts) || 'gate' }}
    strategy:
      fail-fast: false
      matrix:
        # A job may take six hours, so four share the parts of .ci/soak. The gate has no parts.
        parts: >-
          ${{ fromJSON(github.event_name == 'schedule'
          && '["seeds consistency terms failover properties scenarios model", "chaos proxies leaks", "marked", "fresh newest"]'
          || '[""]') }}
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
          apt-get install -y -qq --no-install-recommends bzip2 ca-certificates git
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
      - if: matrix.parts == ''
        run: .ci/run
      - if: matrix.parts != ''
        shell: bash
        run: .ci/install soak && . .ci/environment && make soak ARGS="${{ matrix.parts }}"
      - if: matrix.parts == 'marked'
        run: make rpm && make rpm ARCH=aarch64
      - if: matrix.parts == 'marked'
        uses: actions/upload-artifact@v7
        with:
          name: archives
          path: dist
          retention-days: 7
      - if: failure()
        uses: actions/upload-artifact@v7
        with:
          name: failures-${{ strategy.job-index }}
          path: |
            build/chaos
            simulation-failures
          if-no-files-found: ignore

  # Smoke tests on other systems: see "Test other systems" in CONTRIBUTING.rst.
  macos:
    runs-on: macos-15
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make .venv/run.stamp
      - run: .venv/bin/python .ci/smoke.py demo readme workstation

  windows-zip:
    runs-on: ubuntu-24.04
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - uses: mamba-org/setup-micromamba@v3
        with:
          init-shell: none
          generate-run-shell: false
      - run: make archive SYSTEM=windows
      - uses: actions/upload-artifact@v7
        with:
          name: windows-zip
          path: dist/*.zip
          if-no-files-found: error
          retention-days: 7

  windows:
    needs: windows-zip
    runs-on: windows-2025
    timeout-minutes: 45
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: python -m pip install --constraint .ci/constraints.txt .
      - uses: actions/download-artifact@v7
        with:
          name: windows-zip
          path: dist
      - run: python .ci/smoke.py workstation failover service

  arm:
    runs-on: ubuntu-24.04-arm
    timeout-minutes: 30
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - uses: actions/setup-python@v7
        with:
          python-version-file: .python-version
      - run: make test ARGS="-q tests/contract tests/unit/core tests/unit/replication"
      - run: .venv/bin/python .ci/smoke.py demo readme workstation
