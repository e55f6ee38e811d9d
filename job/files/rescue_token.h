// Elects one rank to save a checkpoint when the ranks can no longer communicate. The token is a file
// in the run directory, and the rank whose rename succeeds holds it. Other ranks and the batch script end the
// job only when the file is gone. A new launch removes old tokens, so a rank that was cut off cannot save
// later.
#pragma once

#include <functional>
#include <string>
#include <vector>

#include "comm/collectives.h"

namespace lockstep::trainer {

/// The longest time that a rank may take to save after a failure. A Slurm job waits as long.
inline constexpr int kRescueLimit_s = 900;

/// What one rank contributes to a rescue. The callbacks must not throw.
struct RescueOffer {
  std::function<bool()> save;       ///< returns whether it succeeded; null if this rank cannot save
  std::function<void()> hand_over;  ///< brings the other ranks into the rescue; null if that is impossible
  double claim_s = 0;               ///< how long they may take to arrive
  double save_s = 0;                ///< how long the holder of the token may be silent
};

class RescueToken {
 public:
  /// Without a token, every rank saves.
  RescueToken() = default;
  /// Collective. There is no token for a single rank, or if the file cannot be created.
  RescueToken(const std::string& directory, comm::Control& control);

  /// Saves, or blocks while another rank does. If that fails or times out, a second rank tries.
  void rescue(RescueOffer offer) const;
  /// No rank will start to save.
  void withdraw() const noexcept;

 private:
  std::vector<std::string> attempts_;  ///< one file each
  int ranks_ = 1;
};

/// Removes the tokens of earlier launches.
void remove_rescue_tokens(const std::string& directory);

}  // namespace lockstep::trainer
