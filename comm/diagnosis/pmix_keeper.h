// Slurm's PMIx plugin kills the whole job step one second after a rank's connection to it closes, whatever
// the options of srun. That is too soon for the other ranks to save a checkpoint.
#pragma once

namespace lockstep::comm {

/// Call after MPI_Init. Under `srun --mpi=pmix`, starts an idle shell that holds the connection open if this
/// process dies. The shell ends with the job step. Does nothing under other launchers, or on failure.
void keep_pmix_connection();

}  // namespace lockstep::comm
