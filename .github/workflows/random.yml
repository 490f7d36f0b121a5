# Runs the random parts of scripts/test-long at full volume, with new seeds each time.
name: Random tests

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  test:
    strategy:
      fail-fast: false
      matrix:
        parts: [simulation, fuzz, drivers, crash, apps, drill]
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      options: --init --cap-add SYS_ADMIN --security-opt apparmor=unconfined --shm-size 6g
    env:
      SEMEL_TEST_SEED: ${{ github.run_number }}000001
      SEEDS: 1000
      FUZZ_S: 300
      HANDLERS: 2000
      REQUESTS: 100000
      SEMEL_TEST_CRASH_SEEDS: 7
      DRILL_IN_FLIGHT: 2000
    steps:
      - uses: actions/checkout@v5
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: .ci/install --long
      - run: scripts/test-long ${{ matrix.parts }}
