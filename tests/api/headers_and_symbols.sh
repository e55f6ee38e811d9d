#!/usr/bin/env bash
# headers_and_symbols.sh LIBRARY CC CXX [MPI_INCLUDE_DIRECTORY...]: each public header compiles alone as C99, the example compiles as
# C++17, and the library exports exactly the functions that the headers declare.
set -euo pipefail
library=$1 cc=$2 cxx=$3
shift 3
root=$(dirname "$0")/../..
flags=(-fsyntax-only -Wall -Wextra -Wshadow -pedantic -Werror -DOMPI_SKIP_MPICXX "-I$root/include" "${@/#/-isystem}")

for header in "$root"/include/lockstep/*.h; do
  echo "#include <lockstep/${header##*/}>" | "$cc" -std=c99 -Wstrict-prototypes "${flags[@]}" -x c -
done
"$cxx" -std=c++17 "${flags[@]}" "$root/examples/cpp/fit_line.cpp"

declared=$(sed 's|//.*||' "$root"/include/lockstep/*.h | grep -oE 'lockstep_[a-z0-9_]+\(' | tr -d '(' | sort -u)
exported=$(nm -D --defined-only "$library" | awk '$2 != "A" && $3 !~ /^lockstep_private_|@LOCKSTEP_PRIVATE$/ { sub(/@.*/, "", $3); print $3 }' | sort -u)
diff <(echo "$declared") <(echo "$exported")
