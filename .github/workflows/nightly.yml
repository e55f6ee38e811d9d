# One job for each script in .ci/stage.
name: Nightly

on:
  schedule:
    - cron: "17 2 * * *"
  workflow_dispatch:

permissions:
  contents: read

jobs:
  stage:
    strategy:
      fail-fast: false
      matrix:
        stage: [aarch64, asan, chaos, conda, containers, cuda, engine, lint, manual, packages, recipes, simgrid, simulated-gpu, site, slurm, tests, torch, tsan, wheel]
    uses: ./.github/workflows/run.yml
    with:
      stage: ${{ matrix.stage }}

  # Emulation does not show the weaker memory order of Arm.
  native-aarch64:
    uses: ./.github/workflows/run.yml
    with:
      stage: aarch64
      runner: ubuntu-24.04-arm
