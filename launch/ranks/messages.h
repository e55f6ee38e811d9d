// What the supervisor of `-n` and the wrappers of its ranks exchange. See supervisor.h.
#pragma once

#include <array>
#include <cstdint>
#include <optional>
#include <string>
#include <string_view>
#include <vector>

#include "launch/ranks/launch_command.h"

namespace lockstep::launch {

/// The hidden command of `lockstep` that runs a wrapper.
inline constexpr std::string_view kWrapperCommand = "rank-wrapper";

/// What a wrapper is asked to do.
struct RankOrder {
  std::string socket = {};     ///< the supervisor's; empty under srun
  bool handles_stops = false;  ///< the command unblocks the stop signals once it has handlers for them
  Environment environment = {};
  std::vector<std::string> command = {};  ///< an empty program stands for the wrapper's own executable
  std::string exit_file = {};             ///< not empty: the rank belongs to a Slurm job (job_rank.h)
};

/// The wrapper's arguments. They are escaped, because launchers interpret arguments such as ":" and "--mca"
/// even after the program, and some lose quotes and empty arguments.
[[nodiscard]] std::vector<std::string> encode_order(const RankOrder& order);
/// Throws Fault::config for arguments that encode_order() has not made.
[[nodiscard]] RankOrder decode_order(const std::vector<std::string>& arguments);

struct RankReport {
  /// `aborted`: the rank has exited through comm::abort_job(), which ends the others too.
  enum class Kind : std::uint8_t { started, exited, aborted, killed };
  Kind kind = Kind::started;
  int rank = 0;
  int value = 0;  ///< the Slurm step, the exit code or the signal
  std::string host = {};
};

[[nodiscard]] std::string report_text(const RankReport& report);

/// Separates reports from the other text of a stream.
class ReportFilter {
 public:
  /// Appends the reports that are now complete to `reports`, and returns the text that belongs to none.
  [[nodiscard]] std::string feed(std::string_view bytes, std::vector<RankReport>& reports);

 private:
  std::string held_;  ///< what may be the start of a report
};

/// Sockets in Linux's abstract namespace, which leave no file. Each call returns -1 if it fails, and accepts
/// only a peer of the same user.
[[nodiscard]] int listen_for_wrappers(const std::string& name);
/// Sends the wrapper this process's standard streams.
[[nodiscard]] int accept_wrapper(int listener);

struct Attachment {
  int socket = -1;
  std::array<int, 3> streams = {};  ///< the supervisor's standard input, output and error
};
/// Empty if the supervisor is on another node.
[[nodiscard]] std::optional<Attachment> attach_to_supervisor(const std::string& name);

}  // namespace lockstep::launch
