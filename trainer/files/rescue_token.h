// Elects one rank to save a checkpoint when the ranks can no longer communicate. The token is an empty file
// in the run directory, and the rank whose rename succeeds holds it. Other ranks and the batch script end the
// job only when the file is gone. A new launch removes old tokens, so a rank that was cut off cannot save
// later.
#pragma once

#include <string>

#include "comm/collectives.h"

namespace lockstep::trainer {

class RescueToken {
 public:
  /// Without a token, every claim succeeds.
  RescueToken() = default;
  /// Collective. There is no token for a single rank, or if the file cannot be created.
  RescueToken(const std::string& directory, comm::Control& control);

  /// True on at most one rank, which must call release().
  [[nodiscard]] bool claim() const noexcept;
  void release() const noexcept;
  /// Removes the token unless it is claimed.
  void withdraw() const noexcept;
  /// Blocks until the token is gone. Removes it if nobody claims it within `claim_s`, or if its holder needs
  /// more than `save_s`.
  void await(double claim_s, double save_s) const noexcept;

 private:
  std::string open_, claimed_;
  int ranks_ = 1;
};

/// Removes the tokens of earlier launches.
void remove_rescue_tokens(const std::string& directory);

}  // namespace lockstep::trainer
