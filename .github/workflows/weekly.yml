# Works through every part of scripts/test-long, at a larger volume and with new seeds each time.
name: Long tests

on:
  schedule:
    - cron: "17 2 * * 6"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  list:
    runs-on: ubuntu-24.04
    timeout-minutes: 10
    outputs:
      parts: ${{ steps.list.outputs.parts }}
    steps:
      - uses: actions/checkout@v7
        with:
          persist-credentials: false
      - id: list
        shell: bash
        run: |
          parts=$(scripts/test-long --list | jq --raw-input --null-input --compact-output '[inputs]')
          echo "parts=$parts" >>"$GITHUB_OUTPUT"

  test:
    needs: list
    strategy:
      fail-fast: false
      # The parts take turns, which leaves runners for the other workflows.
      max-parallel: 6
      matrix:
        part: ${{ fromJSON(needs.list.outputs.parts) }}
        shard: [0]
        # One job would be too short for the week's handlers, so three share them.
        include:
          - { part: drivers, shard: 1 }
          - { part: drivers, shard: 2 }
    runs-on: ubuntu-24.04
    timeout-minutes: 360
    container:
      image: rust:1.100-bookworm
      # `deploy` creates network namespaces and boots systemd.
      options: >-
        --init --shm-size 6g
        ${{ matrix.part == 'deploy' && '--privileged' || '--cap-add SYS_ADMIN --security-opt apparmor=unconfined' }}
    env:
      SEMEL_TEST_SEED: ${{ github.run_number }}${{ matrix.shard }}00001
      SEEDS: 1000
      FUZZ_S: 300
      HANDLERS: 700
      REQUESTS: 35000
      SEMEL_TEST_CRASH_SEEDS: 7
      DRILL_IN_FLIGHT: 2000
    steps:
      - uses: actions/checkout@v7
        with:
          fetch-depth: 0
          persist-credentials: false
      - uses: ./.github/actions/toolchains
      - run: .ci/install --long
      - run: scripts/test-long ${{ matrix.part }}
