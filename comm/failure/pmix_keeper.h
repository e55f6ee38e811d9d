// Slurm's PMIx plugin kills the whole job step one second after a rank's connection to it closes, whatever
// the options of srun. That is too soon for the other ranks to save a checkpoint.
#pragma once

namespace lockstep::comm {

/// Call after MPI_Init. Under `srun --mpi=pmix`, starts an idle shell that holds the connection open if this
/// process dies. Does nothing under other launchers, or on failure.
///
/// With proctrack/cgroup, Slurm kills the shell when the last task on its node exits, and may then wait a
/// second before it stops the plugin. The wrapper of a rank must therefore outlive the rescue.
void keep_pmix_connection();

}  // namespace lockstep::comm
