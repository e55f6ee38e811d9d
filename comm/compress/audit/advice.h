// Warns about the tensors whose compressor the user has named, and which `auto` therefore cannot move.
// If one is harmed in kAgreeingWindows windows in a row (share.h), the log proposes compress.rules that
// keep it exact.
#pragma once

#include <map>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "comm/compress/audit/share.h"

namespace lockstep::comm::audit {

struct AdviceNews {
  std::vector<std::string> flagged;  ///< the tensors that this window has found to be harmed
  std::string note;                  ///< for the log; empty if the earlier proposals cover them
};

/// Any thread may call it, one at a time.
class Advice {
 public:
  /// `label` names the user's setting in messages. `rules` are the user's, each as "pattern=compressor".
  Advice(std::string label, std::vector<std::string> rules)
      : label_(std::move(label)), given_rules_(std::move(rules)) {}

  /// Takes the shares of a window. The first note is a warning, and later ones extend its rules.
  [[nodiscard]] AdviceNews update(std::span<const Share> shares);

 private:
  [[nodiscard]] std::vector<std::string> new_patterns(std::span<const std::string> names) const;
  [[nodiscard]] std::string proposed_rules() const;

  std::string label_;
  std::vector<std::string> given_rules_;
  std::vector<std::string> patterns_;          ///< of the tensors that the log has proposed to keep exact
  std::map<std::string, int> harmed_windows_;  ///< in a row, by tensor
};

}  // namespace lockstep::comm::audit
