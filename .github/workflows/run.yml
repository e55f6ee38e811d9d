# Runs .ci/run on Debian 12, whose libraries produced the hashes in tests/compat.
name: Run

on:
  workflow_call:
    inputs:
      stage:
        description: A script in .ci/stage. The default is the checks for every change.
        type: string
        default: ""
      release:
        description: Run packaging/release.sh instead, and upload its files as the artifact `dist`.
        type: boolean
        default: false
      runner:
        description: The label of the hosted machine.
        type: string
        default: ubuntu-24.04

jobs:
  run:
    name: ${{ inputs.release && 'release' || inputs.stage || 'every change' }}
    runs-on: ${{ inputs.runner }}
    timeout-minutes: ${{ inputs.stage == '' && !inputs.release && 60 || 300 }}
    container:
      image: debian:12
      # The emulated hosts and Slurm nodes need namespaces. --init reaps the ranks that tests kill.
      options: --init --shm-size=2g ${{ (inputs.release || contains(fromJSON('["", "aarch64", "chaos", "conda", "containers", "manual", "slurm", "wheel"]'), inputs.stage)) && '--privileged' || '' }}
    env:
      STAGE: ${{ inputs.stage }}
      LOCKSTEP_CI_BASE: ${{ github.event.pull_request.base.sha }}
    steps:
      - name: Install git and Python
        run: |
          apt-get update -qq
          apt-get install -y -qq --no-install-recommends bzip2 ca-certificates curl git libc6-dev python3-dev python3-pip python3-venv xz-utils
          git config --global --add safe.directory "$GITHUB_WORKSPACE"
      - uses: actions/checkout@v4
        with:
          fetch-depth: 0 # the linters compare with the first release
          persist-credentials: false
      - uses: mamba-org/setup-micromamba@v2
        with:
          init-shell: none
          micromamba-binary-path: /usr/local/bin/micromamba
      - run: .ci/install-toolchain
      - if: ${{ !inputs.release }}
        run: .ci/run ${STAGE:+"$STAGE"}
      - if: inputs.release
        run: packaging/release.sh "$GITHUB_REF_NAME"
      - if: inputs.release
        uses: actions/upload-artifact@v4
        with:
          name: dist
          path: build/dist
      - if: inputs.stage == 'aarch64'
        uses: actions/upload-artifact@v4
        with:
          name: aarch64-wheel-from-${{ runner.arch }}
          path: build/dist/aarch64
      - if: failure()
        uses: actions/upload-artifact@v4
        with:
          name: logs-${{ inputs.stage || 'change' }}-${{ runner.arch }}
          path: |
            build/ci
            build/*/tests.log
