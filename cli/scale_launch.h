// Starts the program on some ranks, as a person would by hand, and waits for it.
#pragma once

#include <string>
#include <vector>

#include "trainer/run/signals.h"

namespace lockstep::programs {

/// What starts ranks: "mpirun" or "srun", with the words that it is given besides the number of ranks.
struct RankStarter {
  std::string program;
  std::vector<std::string> options;
  /// Of a Slurm job, whose nodes a launch fills one after another; 0: `program` deals ranks as it likes.
  int ranks_per_node = 0;
};

/// Runs `lockstep WORDS` on `ranks` ranks and blocks until it ends; what it says goes to the file `log`. When
/// this process is asked to stop the launch is too. Throws the launch's own error (with its cure) when it
/// failed, and Fault::config when `starter` cannot be run.
void run_launch(const RankStarter& starter, int ranks, const std::vector<std::string>& words,
                const std::string& log, const trainer::SignalWatch& signals);

}  // namespace lockstep::programs
