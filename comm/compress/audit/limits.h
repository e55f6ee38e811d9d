// The *limit* of a tensor is the coarsest level (auto_choice.h) that compress.name=auto may use for it.
// One rule holds at every level: a tensor takes the coarsest one at which its error stays below the
// thresholds. A window (share.h) measures the current level, which also predicts the next coarser one. A
// limit moves once kAgreeingWindows windows agree. After a harmful error, a tensor *rests* at a finer level.
#pragma once

#include <cstdint>
#include <map>
#include <optional>
#include <set>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "comm/compress/audit/share.h"

namespace lockstep::comm::audit {

/// The levels of tensors, by their names.
using TensorLevels = std::map<std::string, std::size_t>;

/// Returns the index of a compressor in kAutoLevels, or nothing if it is no level.
[[nodiscard]] std::optional<std::size_t> level_of(std::string_view compressor);

struct LimitRules {
  std::size_t levels = 4;  ///< the number of those that exist: a prefix of kAutoLevels
  std::size_t first = 2;   ///< the limit of a new tensor
  /// The largest error share of int2. Its error falls on every weight, and shortens Adam's steps by half of
  /// its share. A loss that falls by 0.4 nats per factor e of the steps then ends 0.02 higher.
  double two_bit_share = 0.1;
};

struct LimitNews {
  bool has_changed = false;        ///< some limit
  bool is_harmed = false;          ///< some tensor, so the next window should have no gap
  std::vector<std::string> notes;  ///< for the log
};

/// Knows tensors only by their names and shares, so these may come from any number of audits. Equal calls
/// give equal results. Any thread may call it, one at a time.
class Limits {
 public:
  explicit Limits(LimitRules rules) : rules_(rules) {}

  /// Gives a tensor the first limit, unless it has one.
  void admit(const std::string& name) { coarsest_.try_emplace(name, rules_.first); }
  /// Restores the limits of an earlier launch. Its exact tensors rest from `step` on.
  [[nodiscard]] LimitNews resume(const TensorLevels& limits, std::int64_t step);
  /// Takes the shares of a window, or none, and ends the rests of exact tensors that are over at `step`. A
  /// tensor has at most one share per call. Throws Fault::internal, and changes nothing, unless all the
  /// tensors have a limit and were sent at a lossy level.
  [[nodiscard]] LimitNews update(std::span<const Share> shares, std::int64_t step);

  [[nodiscard]] const TensorLevels& coarsest() const { return coarsest_; }
  /// Returns the latest limit that a harmful error has set, for each tensor that has had one.
  [[nodiscard]] const TensorLevels& moved() const { return moved_; }
  /// Returns the first step at which an update without shares would change a limit, if there is one.
  [[nodiscard]] std::optional<std::int64_t> next_retry_step() const;

 private:
  /// What one window calls for.
  struct Verdict {
    std::size_t limit = 0;
    std::string reason;      ///< the harm of the next coarser level, if that is why
    bool is_harmed = false;  ///< at the measured level
  };
  struct Vote {
    std::size_t limit = 0;
    int windows = 0;  ///< in a row that have called for it
  };
  struct Rest {
    std::int64_t end_step = 0;
    std::int64_t steps = 0;
  };
  /// The tensors that one note explains, with the reason of the first.
  struct Explanation {
    std::vector<std::string> names;
    std::string reason;

    void add(const std::string& name, const std::string& why);
  };

  [[nodiscard]] std::size_t measured_level(const Share& share) const;
  [[nodiscard]] std::string harm_at(const Share& share, std::size_t level, double growth) const;
  [[nodiscard]] Verdict evaluate(const Share& share, std::int64_t step) const;
  [[nodiscard]] bool is_agreed(const std::string& name, std::size_t limit);
  void begin_rest(const std::string& name, std::int64_t step);
  void retry_exact_tensors(std::int64_t step);
  void explain(const Explanation& explanation, LimitNews& news) const;

  LimitRules rules_;
  TensorLevels coarsest_, moved_;
  std::map<std::string, Vote> votes_;
  std::map<std::string, Rest> rests_;  ///< the latest of each tensor, even if it is over
  std::set<std::size_t> explained_;    ///< the limits at which a note has said that tensors are held
};

}  // namespace lockstep::comm::audit
