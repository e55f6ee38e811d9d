#include "analysis/doctor/allreduce.h"
#include "analysis/doctor/check.h"
#include "analysis/doctor/disks.h"
#include "analysis/doctor/gpus.h"
#include "analysis/doctor/input.h"
#include "analysis/doctor/interfaces.h"
#include "analysis/doctor/links.h"
#include "analysis/doctor/process.h"
#include "analysis/doctor/resources.h"
#include "analysis/doctor/slurm_settings.h"
#include "analysis/doctor/speed.h"
#include "analysis/doctor/step.h"
#include "analysis/doctor/time_left.h"

namespace lockstep::doctor {

std::span<const Check> checks() {
  static constexpr Check kChecks[] = {
      {"ranks", check_ranks},
      {"mpi", check_mpi_library},
      {"cores", check_cores},
      {"signals", check_signals},
      {"time left", check_time},
      {"slurm", check_slurm},
      {"memory", check_memory},
      {"gpus", check_gpus},
      {"recipe", check_recipe},
      {"data", check_data},
      {"interfaces", check_interfaces},
      {"nccl", check_nccl_network},
      {"links", check_links},
      {"/dev/shm", check_shared_memory},
      {"run folder", check_run_directory},
      {"scratch", check_scratch},
      {"home", check_home},
      {"speed", check_speed},
      {"loader", check_loader},
      {"step", check_step},             // after the timed checks, because it keeps running if it is late
      {"all-reduce", check_allreduce},  // last, because a failure can leave the GPU blocked
  };
  return kChecks;
}

}  // namespace lockstep::doctor
