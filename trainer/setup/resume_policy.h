// The effect of changing each setting on resume. The source for docs/reference/settings.md and for log notes.
#pragma once

#include <span>
#include <string_view>

namespace lockstep::trainer {

struct ResumePolicy {
  std::string_view name;
  std::string_view effect;
  std::string_view keys;  ///< patterns, separated by spaces
};

/// The first matching policy applies. The last one covers settings that simply take effect.
[[nodiscard]] std::span<const ResumePolicy> resume_policies();
/// Throws Fault::internal for a key that no policy covers.
[[nodiscard]] const ResumePolicy& resume_policy(std::string_view key);

}  // namespace lockstep::trainer
