// Event files of TensorBoard: records of length, checksum, message, checksum, whose messages are a few fields
// of TensorFlow's event.proto and summary.proto. Scalars only.
#pragma once

#include <cstdint>
#include <fstream>
#include <nlohmann/json_fwd.hpp>
#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace lockstep::trainer {

/// The event file of this process, so a resumed run adds one. A write error is only a warning.
class EventFile {
 public:
  /// `first_step` is the number of steps before this process.
  EventFile(const std::string& directory, std::int64_t first_step);
  /// Writes each numeric field of `numbers` except "step" as the scalar `prefix` + its key.
  void add(std::int64_t step, const std::string& prefix, const nlohmann::ordered_json& numbers);

 private:
  void put(const std::string& message);
  std::string path_;
  std::ofstream file_;
};

/// CRC-32C (Castagnoli), which iSCSI and TFRecord use.
[[nodiscard]] std::uint32_t crc32c(std::string_view bytes);

/// Frames a message as a record of the event file.
[[nodiscard]] std::string tensorboard_record(std::string_view message);

/// The first message of a file.
[[nodiscard]] std::string version_event(double wall_time);
/// Makes TensorBoard discard earlier files' events from `step` on, which a resumed run repeats.
[[nodiscard]] std::string restart_event(double wall_time, std::int64_t step);
[[nodiscard]] std::string scalars_event(double wall_time, std::int64_t step,
                                        const std::vector<std::pair<std::string, float>>& scalars);

}  // namespace lockstep::trainer
