// What a change of each setting does when a run is resumed. docs/settings.md and the log print it from here.
#pragma once

#include <span>
#include <string_view>

namespace lockstep::trainer {

struct ResumePolicy {
  std::string_view name;
  std::string_view effect;
  std::string_view keys;  ///< patterns, separated by spaces
};

/// The first that matches a key holds. The last is that of settings which simply apply.
[[nodiscard]] std::span<const ResumePolicy> resume_policies();
/// Throws Fault::internal for a key that no policy covers.
[[nodiscard]] const ResumePolicy& resume_policy(std::string_view key);

}  // namespace lockstep::trainer
