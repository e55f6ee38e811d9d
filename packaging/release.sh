#!/usr/bin/env bash
# release.sh [TAG]: makes the files of a release in build/dist: the CPU, CUDA and Arm wheels, the source distribution and SHA256SUMS.
# It tests them, which needs root on Debian, and publishes nothing. TAG, such as v1.2.3, must match the version.
set -euo pipefail
cd "$(dirname "$0")/.."

fail() { echo "release.sh: $1" >&2; exit 2; }
version=$(sed -n 's/^project(lockstep VERSION \([0-9.]*\).*/\1/p' CMakeLists.txt)
[ -z "$(git status --porcelain)" ] || fail "commit or remove the changes in the working tree"
if [ $# -gt 0 ]; then
  [ "$1" = "v$version" ] || fail "the tag is $1, but the version is $version"
  grep -q "^## $version - " CHANGELOG.md || fail "CHANGELOG.md has no release date for $version"
fi

rm -rf build/dist
.ci/run wheel aarch64:script
build/manylinux/conda/bin/python -m build --sdist --no-isolation --outdir build/dist >/dev/null
# The stage `packages` shows that these files install.
diff <(git ls-files | sort) <(tar -tf build/dist/*.tar.gz | cut -d/ -f2- | grep -vx PKG-INFO | sort) ||
  fail "the source distribution differs from the repository"
.ci/run packages

cd build/dist
mv {cuda,aarch64}/*.whl . && rmdir cuda aarch64
sha256sum lockstep-* | tee SHA256SUMS
