// What `lockstep watch` shows of a sweep: one row per task.
#pragma once

#include <string>
#include <vector>

#include "analysis/report/watch/run_view.h"
#include "analysis/report/watch/terminal.h"

namespace lockstep::report::watch {

/// Returns the screen for a sweep. `tasks` has one view for each of slurm::sweep_members().
[[nodiscard]] std::vector<ScreenLine> sweep_screen(const std::string& directory,
                                                   const std::vector<RunView>& tasks);

}  // namespace lockstep::report::watch
