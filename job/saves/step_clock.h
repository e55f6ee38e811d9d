// Turns the time of a file into the step after which it was written. Each rank notes when its steps end, in a
// file that outlasts a kill. So no two hosts' clocks are compared, and any function may write the save.
#pragma once

#include <cstdint>
#include <filesystem>
#include <vector>

#include "job/saves/saved_file.h"

namespace lockstep::trainer::saves {

struct Tick {
  std::int64_t step = 0;    ///< has just ended; kEveryStep once the script has ended
  std::int64_t oldest = 0;  ///< the step of the oldest save that may still be written
  /// The time of a file that is written next is at least `coarse_ns`, and that of an earlier one at most
  /// `fine_ns`.
  std::int64_t coarse_ns = 0, fine_ns = 0;
};

/// Writes the clock of one rank in one launch. It ignores errors, because a full disk must not end the
/// training; the steps of its files are then less certain.
class ClockWriter {
 public:
  ClockWriter(const std::filesystem::path& store, std::int64_t launch, int rank);
  ClockWriter(const ClockWriter&) = delete;
  ClockWriter& operator=(const ClockWriter&) = delete;
  ~ClockWriter();
  void tick(std::int64_t step, std::int64_t oldest);

 private:
  int descriptor_;
  std::int64_t ticks_ = 0;
};

/// The clocks of all ranks of one disk in one launch. Ranks without a step are left out.
class StepClocks {
 public:
  StepClocks(const std::filesystem::path& store, std::int64_t launch);
  /// Returns an unknown moment for a time before the clocks begin.
  [[nodiscard]] Moment moment_of(std::int64_t time_ns) const;
  /// Returns the step before which all saves are finished, or kNoStep without a clock.
  [[nodiscard]] std::int64_t closed_step() const;
  [[nodiscard]] bool has_ended_before(std::int64_t time_ns) const;
  /// Removes the clocks of all launches.
  static void remove(const std::filesystem::path& store);

 private:
  std::vector<std::vector<Tick>> ranks_;
  std::int64_t ended_ns_ = kEveryStep;
};

}  // namespace lockstep::trainer::saves
