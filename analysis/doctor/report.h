// Formats findings as text and JSON.
#pragma once

#include <string>
#include <string_view>
#include <vector>

#include "analysis/doctor/check.h"
#include "core/error.h"

namespace lockstep::doctor {

/// Exit code when the job should not start here; suitable for Slurm's RequeueExit.
inline constexpr int kUnfitExitCode = static_cast<int>(Fault::unfit);

struct Line {
  std::string check;
  Finding finding;
};

/// "bad   links       n2-n4 11 MB/s ... (needs: ...)", with the hint on a separate line.
[[nodiscard]] std::string text_of(const Line& line);

[[nodiscard]] bool fit(const std::vector<Line>& lines);

/// A node that later jobs should exclude, and why.
struct Avoided {
  std::string host, reason;
};
/// Each node once.
[[nodiscard]] std::vector<Avoided> avoided(const std::vector<Line>& lines);
/// "--exclude=n2,n4", as sbatch and srun take it; empty when there is none.
[[nodiscard]] std::string exclude_option(const std::vector<Avoided>& nodes);

/// {"ranks": 4, "fit": false, "exit_code": 77, "exclude": ["n4"], "checks": [{"check", "state", "value",
/// "limit", "cure", "details"}, ...]}
[[nodiscard]] std::string json_of(const std::vector<Line>& lines, int ranks);
/// For shell scripts: "fit=false", and a line "exclude=n4" per node.
[[nodiscard]] std::string verdict_of(const std::vector<Line>& lines);

}  // namespace lockstep::doctor
