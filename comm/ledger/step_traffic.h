// The bytes that a rank sends in a typical step, and what the log says about them. A *source* is a line or a
// component that sends, such as "all-reduce in train.py:52". Its *kind* is what it sends, such as
// "gradients". Its *owner* is the library's component that it belongs to, such as "ZeRO-3".
#pragma once

#include <string>
#include <string_view>
#include <utility>
#include <vector>

namespace lockstep::comm {

/// This share of the bytes is not worth a word. python/lockstep/_run/calls/ledger.py repeats it.
inline constexpr double kNegligibleTraffic = 0.02;

/// Returns a text such as "1.23 MB".
[[nodiscard]] std::string traffic_amount(double bytes);

struct SourceTraffic {
  std::string kind;
  std::string source;
  double exact_bytes = 0;  ///< without a setting
  double sent_bytes = 0;
  std::string owner = {};  ///< may be empty

  /// Returns a text such as "ZeRO-3's weights".
  [[nodiscard]] std::string name() const;
};

class StepTraffic {
 public:
  explicit StepTraffic(std::vector<SourceTraffic> sources);

  /// Returns the sources, the largest first. Equal ones keep their order.
  [[nodiscard]] const std::vector<SourceTraffic>& sources() const { return sources_; }
  /// Returns the sent bytes of each kind that is not negligible, the largest first.
  [[nodiscard]] std::vector<std::pair<std::string, double>> by_kind() const;
  /// Returns the largest source of a kind that by_kind() has returned.
  [[nodiscard]] const SourceTraffic& largest_of(std::string_view kind) const;
  [[nodiscard]] double sent_bytes() const { return sent_bytes_; }
  /// Returns whether all other sources together are negligible. That holds if there are none.
  [[nodiscard]] bool is_only(std::string_view source) const;
  /// Returns the share of the exact bytes that is sent, or 0 without any.
  [[nodiscard]] double share() const;
  /// Returns a text such as "gradients 1.2 MB (all-reduce in train.py:52)".
  [[nodiscard]] std::string text() const;

 private:
  std::vector<SourceTraffic> sources_;
  double exact_bytes_ = 0, sent_bytes_ = 0;
};

}  // namespace lockstep::comm
