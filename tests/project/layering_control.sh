#!/usr/bin/env bash
# layering_control.sh CHECK: negative controls. The check must accept a copy of the tree, and reject each violation added to it.
set -euo pipefail
check=$(realpath "$1")
tree=$(mktemp -d)
trap 'rm -rf "$tree"' EXIT
cp -r "$(dirname "$check")"/../../{core,comm,data,models,job,trainer,launch,slurm,analysis,cli,api,include,tests,docs} "$tree"
cd "$tree"
"$check" .

# rejects MESSAGE LINE FILE...
rejects() {
  local output
  mkdir -p "$(dirname "$3")"
  echo "$2" | tee "${@:3}" >/dev/null
  if output=$("$check" .) || [[ $output != *"$1"* ]]; then
    echo "expected '$1' for $3, got: $output"
    exit 1
  fi
  rm "${@:3}"
}
rejects 'may not include' '#include "models/graph/graph.h"' data/wrong.h
rejects 'may not include' '#include "data/source.h"' models/wrong.h
rejects 'may not include' '#include "data/loader/loader.h"' data/hdf5/wrong.h
rejects 'may not include' '#include "analysis/report/chart.h"' trainer/builtin/wrong.h
rejects 'may not include' '#include "slurm/job.h"' launch/ranks/wrong.h
rejects 'may not include' '#include "analysis/report/chart.h"' slurm/submission/wrong.h
rejects 'depends on the trainer' '#include "models/versions.h"' job/report/wrong.h
rejects 'depends on the trainer' '#include "trainer/setup/schema.h"' launch/script/wrong.h
rejects 'depends on the trainer' '#include "data/source.h"' slurm/submission/wrong.h
rejects 'depends on the trainer' '#include "trainer/report/sinks.h"' api/script_wrong.cpp
rejects 'cli/trained_model.h ->' '#include "cli/trained_model.h"' api/collectives/wrong.cpp
rejects 'depends on a graph' '#include "models/graph/executor.h"' trainer/step/wrong.h
rejects 'builtin/data_sets.h ->' '#include "trainer/builtin/data_sets.h"' tests/trainer/custom/module_test_wrong.h
rejects 'belongs in namespace lockstep::forecast' 'namespace lockstep::trainer {' analysis/forecast/wrong.h
rejects 'belongs in namespace lockstep::comm' 'namespace lockstep {' comm/wrong.cpp
rejects 'reaches mpi.h' '#include "comm/transport/mpi_job.h"' comm/transport/wrong.cpp
rejects 'using-directive' 'using namespace report;' analysis/scaling/wrong.h
rejects 'is missing from' '' trainer/unlisted/wrong.h
rejects 'split it' '' slurm/wrong{1..40}.h
rejects 'preprocessor switch' '#ifdef LOCKSTEP_WITH_CUDA' core/wrong.h

check=$(dirname "$check")/local_names.sh
rejects 'rename bytes_text' $'namespace lockstep::trainer {\nnamespace {\nint bytes_text(double);' trainer/run/wrong.cpp
