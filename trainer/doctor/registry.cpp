#include "trainer/doctor/check.h"
#include "trainer/doctor/disks.h"
#include "trainer/doctor/gpus.h"
#include "trainer/doctor/input.h"
#include "trainer/doctor/interfaces.h"
#include "trainer/doctor/links.h"
#include "trainer/doctor/process.h"
#include "trainer/doctor/speed.h"
#include "trainer/doctor/time_left.h"

namespace lockstep::doctor {

std::span<const Check> checks() {
  static constexpr Check kChecks[] = {
      {"ranks", check_ranks},
      {"cores", check_cores},
      {"signals", check_signals},
      {"time left", check_time},
      {"gpus", check_gpus},
      {"recipe", check_recipe},
      {"data", check_data},
      {"interfaces", check_interfaces},
      {"links", check_links},
      {"/dev/shm", check_shared_memory},
      {"run folder", check_run_directory},
      {"scratch", check_scratch},
      {"speed", check_speed},
      {"loader", check_loader},
  };
  return kChecks;
}

}  // namespace lockstep::doctor
