// lockstep bench training
#pragma once

#include "cli/command.h"

namespace lockstep::cli {

/// Replaces this process with Python, or in a Slurm allocation with an srun that runs the command on each
/// node. Returns only after --help. Throws Fault::config.
int bench_training(Context& context);

}  // namespace lockstep::cli
