// What the Slurm of this machine offers. Each answer comes within seconds: without a cluster its commands
// would wait for a minute.
#pragma once

#include <string>
#include <vector>

namespace lockstep {

/// Whether ranks of Open MPI can be started by srun, which takes PMIx. True also where there is no Slurm: the
/// script is for another machine.
[[nodiscard]] bool srun_starts_ranks();

/// Those of `nodes` that belong to this cluster: a home directory may be that of several, and sbatch refuses
/// names that it does not know.
[[nodiscard]] std::vector<std::string> nodes_of_cluster(const std::vector<std::string>& nodes);

/// Submits a batch script with the sbatch arguments `flags` and returns the number of the job. Throws
/// Fault::config with sbatch's own words when it refuses it.
[[nodiscard]] std::string submit(const std::string& script, const std::vector<std::string>& flags);

/// Leaves a batch script to sbatch, with `flags` such as "--wait", however long that takes: what is printed
/// is sbatch's, as is the exit code. Throws Fault::config where there is no sbatch.
[[nodiscard]] int submit_openly(const std::string& script, const std::vector<std::string>& flags);

}  // namespace lockstep
