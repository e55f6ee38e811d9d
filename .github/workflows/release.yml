# On a tag, tests and publishes the files of packaging/release.sh.
name: Release

on:
  push:
    tags: ["v*"]

permissions:
  contents: read

jobs:
  build:
    uses: ./.github/workflows/run.yml
    with:
      release: true

  github:
    needs: build
    runs-on: ubuntu-24.04
    permissions:
      contents: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
      - run: sha256sum --check SHA256SUMS && gh release create "$GITHUB_REF_NAME" --verify-tag --generate-notes lockstep-* SHA256SUMS
        env:
          GH_REPO: ${{ github.repository }}
          GH_TOKEN: ${{ github.token }}

  # Needs a trusted publisher for this workflow and environment, and the repository variable PUBLISH_TO_INDEX=true.
  index:
    needs: build
    if: vars.PUBLISH_TO_INDEX == 'true'
    runs-on: ubuntu-24.04
    environment: release
    permissions:
      id-token: write
    steps:
      - uses: actions/download-artifact@v4
        with:
          name: dist
          path: dist
      # The index rejects local versions, so the CUDA wheel is only a file of the GitHub release.
      - run: cd dist && sha256sum --check SHA256SUMS && rm SHA256SUMS ./*+cu*.whl
      - uses: pypa/gh-action-pypi-publish@release/v1
