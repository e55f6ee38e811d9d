// Divides the survey of many data files (data/schema/files/file_survey.h) among the ranks, and keeps it in
// the run directory for a restart.
#pragma once

#include <functional>
#include <memory>
#include <string>
#include <vector>

#include "comm/collectives.h"
#include "core/config/options.h"
#include "data/schema/files/file_survey.h"

namespace lockstep::trainer {

/// Whether the config's files are surveyed. Staged copies are not, because they are unlinked while they are
/// open.
[[nodiscard]] bool surveys_files(const Config& config);

class SharedSurvey {
 public:
  /// Collective. Surveys data.files and eval.files, and reuses the records that are stored in `resumed`,
  /// which may be empty. If `asked_to_stop`, which may be null, gives a reason on any rank, all ranks return
  /// it.
  [[nodiscard]] std::string make(const Config& config, comm::Control& control, const std::string& resumed,
                                 const std::function<std::string()>& asked_to_stop);
  /// Call it on rank 0. A failed write is ignored, because the file only saves time.
  void store(const std::string& run_directory);

 private:
  std::vector<std::shared_ptr<const data::FileSurvey>> surveys_;
  std::vector<std::string> stored_;  ///< on rank 0: each path, followed by its record
};

}  // namespace lockstep::trainer
