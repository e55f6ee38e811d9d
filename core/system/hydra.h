// Workarounds for Hydra, the mpirun of MPICH and Intel MPI.
#pragma once

namespace lockstep {

/// Flushes stdout and stderr, and waits up to a second each for the launcher to read them. Hydra drops unread
/// output when a rank aborts.
void drain_output();

/// For errors before MPI is initialised, after which Hydra would leave the other ranks running. Does nothing
/// unless this process is a child of Hydra.
void abort_hydra_job(int exit_code);

}  // namespace lockstep
