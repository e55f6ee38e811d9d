#!/usr/bin/env bash
# layering.sh ROOT: checks the sources against the table of directories in docs/architecture.md.
# - Every source directory is in the table and has at most about 40 files.
# - A file includes only from its own row or from earlier ones, and comm, data and models never from each other.
# - A file is in the namespace of its directory, such as lockstep::comm or, for analysis/bench/, lockstep::bench.
#   job/ shares lockstep::trainer. No header has a using-directive.
# - job/, launch/, slurm/ and the API of scripts reach no header of trainer/, data/ or models/, not even indirectly.
# - The generic trainer reaches no graph or HDF5 header, not even indirectly.
# - Only the files that the wheel compiles for each MPI ABI reach mpi.h: api/, and mpi*.cpp and peer_loss.cpp in comm/.
# - Only the backend registries have preprocessor switches for GPUs.
set -euo pipefail
cd "$1"

find core comm data models job trainer launch slurm analysis cli api include tests -name '*.h' -o -name '*.cpp' -o -name '*.cu' -o -name '*.cuh' | LC_ALL=C sort |
  awk -v most_files=42 '
  function fail(text) { print text; failed = 1 }
  function directory(path) { sub(/[^\/]*$/, "", path); return path }
  function top(path) { sub(/\/.*/, "", path); return path }
  function namespace_of(path) {
    sub(/^analysis\//, "", path)
    sub(/^job\//, "trainer/", path)
    return top(path) ~ /^(core|include)$/ ? "lockstep" : "lockstep::" top(path)
  }
  # The chain of includes from a file to a header that matches `pattern`, or "".
  function chain_to(pattern, file,    i, rest) {
    if (file ~ pattern && !(pattern == graph_or_hdf5 && file ~ /^data\/io\//)) return file
    if ((pattern, file) in chain) return chain[pattern, file]
    chain[pattern, file] = ""
    for (i = 1; i <= count[file]; ++i)
      if ((rest = chain_to(pattern, includes[file, i])) != "") return chain[pattern, file] = file " -> " rest
    return ""
  }
  BEGIN {
    graph_or_hdf5 = "^(models|data)/[a-z0-9]+/|^data/dataset[.]h|^hdf5[.]h"
    while ((getline line < "docs/architecture.md") > 0) {
      if (line !~ /^\| `[a-z0-9_\/]+\/`/) continue
      ++rows
      split(line, cells, "|")
      for (i = split(cells[2], names, "`") - 1; i > 0; i -= 2) row[names[i]] = rows
    }
  }
  {
    files[NR] = $0
    ++size[directory($0)]
    opened = ""
    while ((getline line < $0) > 0) {
      if (line ~ /^namespace lockstep.* [{]/) { split(line, parts, " "); opened = parts[2] }  # the last one: forward declarations come first
      if (line ~ /^using namespace/ && $0 ~ /\.h$/) fail($0 ": using-directive in a header")
      if (line ~ /^ *# *include/) { split(line, parts, /["<>]/); includes[$0, ++count[$0]] = parts[2] }
      if (line ~ /^ *# *if.*(CUDA|NCCL)/ && $0 !~ /^tests|backends\.cpp$|\.cuh?$/) fail($0 ": preprocessor switch for a device: " line)
    }
    close($0)
    if (opened != "" && $0 !~ /^tests/ && index(opened "::", namespace_of($0) "::") != 1) fail($0 " belongs in namespace " namespace_of($0))
  }
  END {
    for (name in row) if (!(name in size)) fail(name " is in docs/architecture.md, but has no sources")
    for (name in size) {
      if (size[name] > most_files) fail(name " has " size[name] " files: split it")
      if (name !~ /^tests/ && !(name in row)) fail(name " is missing from docs/architecture.md")
    }
    independent = "^(comm|data|models)/"
    for (n = 1; n <= NR; ++n) {
      file = files[n]
      generic = file ~ /^trainer\/(optim|step|sync|metric|report|setup|run)\/|^tests\/trainer\/custom\/module_test/
      if (generic && (leak = chain_to(graph_or_hdf5, file)) != "") fail("the generic trainer depends on a graph or on HDF5: " leak)
      serves_scripts = file ~ /^(job|launch|slurm|api)\// && file !~ /^api\/(train|weights)\.cpp$/
      if (serves_scripts && (leak = chain_to("^(trainer|data|models)/", file)) != "") fail("the runner of scripts depends on the trainer: " leak)
      compiled_once = file ~ /\.cpp$/ && file !~ /^(api|tests)\/|^comm\/.*\/(mpi(_.*)?|peer_loss)\.cpp$/
      if (compiled_once && chain_to("^mpi[.]h$", file) != "") fail(file " reaches mpi.h, but the wheel compiles it once for all MPI ABIs")
      if (!(directory(file) in row)) continue
      for (i = 1; i <= count[file]; ++i) {
        header = includes[file, i]
        upward = header ~ /^tests\// || (directory(header) in row && row[directory(header)] > row[directory(file)])
        if (upward || (file ~ independent && header ~ independent && top(file) != top(header))) fail(file " may not include " header)
      }
    }
    exit failed
  }'
