name: CI

on:
  push:
    branches: [main]
  pull_request:

permissions:
  contents: read

concurrency:
  group: ci-${{ github.ref }}
  cancel-in-progress: ${{ github.event_name == 'pull_request' }}

jobs:
  test:
    runs-on: ubuntu-24.04
    timeout-minutes: 60
    container:
      image: python:3.15-bookworm
      # The tests create namespaces, mounts and cgroups, and need a PID 1 that reaps orphaned processes.
      # Their overlay mounts need directories that are not on the container's own overlay file system.
      options: --privileged --init --volume /tmp --volume /var/tmp
    steps:
      - name: Trust the checkout
        run: git config --system --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0 # The upgrade tests run earlier commits.
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2 # The lab gets Jupyter from conda-forge.
        with:
          init-shell: none
      - run: .ci/run
