#!/usr/bin/env bash
# input_guards.sh ROOT: library code opens files for reading through core/system/input_file.h, because a pipe or a device in
# place of a file blocks or never ends. Also allowed are paths in /proc and /sys, a call within ten lines after expect_file()
# or is_regular_file(), and the number of calls per file that input_guards.txt lists with a reason.
set -euo pipefail
exceptions=$(dirname "$(realpath "$0")")/input_guards.txt

# Headers come before their sources, which may open a stream that the header declares.
check() {
  # shellcheck disable=SC2016 # an awk program
  find "$@" \( -name '*.cpp' -o -name '*.h' -o -name '*.cu' \) | LC_ALL=C sort -r | xargs awk '
    NR == FNR { if ($1 !~ /^#/) allowed[$1] = $2; next }
    FNR == 1 { guarded_until = 0; unit = FILENAME; sub(/\.[a-z]+$/, "", unit) }
    { code = $0; sub(/(^| )\/\/.*/, "", code) }
    code ~ /(expect_file|is_regular_file)\(/ { guarded_until = FNR + 10 }
    match(code, /std::i?fstream [a-z_]+;/) { name = substr(code, RSTART, RLENGTH - 1); sub(/.* /, "", name); streams[unit, name] = 1 }
    {
      opens = code ~ /std::i?fstream( [a-z_]+)?[({]|<std::i?fstream>\( *[^o ]|[^_a-z](fopen|freopen|gzopen|zip_open|H5Fopen|TIFFOpen)\(/ ||
              code ~ /YAML::Load(AllFrom)?File|::open(at)?\(.*O_RDONLY/
      if (match(code, /[a-z_]+\.open\(/) && (unit, substr(code, RSTART, RLENGTH - 6)) in streams) opens = 1
      if (!opens || FNR <= guarded_until || code ~ /"\/(proc|sys)\/|O_DIRECTORY|O_NONBLOCK/) next
      found[FILENAME]++
      lines[FILENAME] = lines[FILENAME] FILENAME ":" FNR ":" $0 "\n"
    }
    END {
      for (file in found) if (found[file] > allowed[file] + 0) { printf "%s", lines[file]; bad = 1 }
      if (bad) print "open these files with open_input(), open_if_regular(), file_start() or read_file()"
      exit bad
    }' "$exceptions"
}

control=$(mktemp -d)
trap 'rm -rf "$control"' EXIT
echo 'std::ifstream file_;' >"$control/a.h"
for line in 'std::ifstream in(path);' 'std::ifstream{path} >> x;' 'file_.open(path);' 'f = std::fopen(path, "r");' \
  'YAML::LoadFile(path);' 'id = H5Fopen(path, 0, 0);' '::open(path, O_RDONLY);' 'std::make_shared<std::ifstream>(path);'; do
  echo "$line" >"$control/a.cpp"
  if check "$control" >/dev/null; then echo "not detected: $line" && exit 1; fi
  printf 'expect_file(path, kind);\n%s\n' "$line" >"$control/a.cpp"
  check "$control"
done

cd "$1"
check core comm data models job trainer launch slurm analysis cli api
