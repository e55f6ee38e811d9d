// What tests of relaxed synchronisation ask of whole runs.
#pragma once

#include <cstddef>
#include <map>
#include <string>
#include <vector>

#include "core/tensor/state.h"
#include "tests/support/tiny_run.h"

namespace lockstep::trainer {

/// Largest difference between the parameters that two trainings on the tiny images end with.
[[nodiscard]] double distance(const Overrides& one, const Overrides& other, int ranks);

/// A run that is stopped after `stop_after` steps and goes on must end as one that is not. Ranks agree on
/// stopping only now and then: the run must be long enough.
void expect_exact_resume(const Overrides& overrides, int stop_after = 2, int ranks = 2);

/// What each rank of a run keeps for itself in its last checkpoint. Image `poisoned` holds a NaN.
[[nodiscard]] std::vector<StateMap> own_states(const Overrides& overrides, int ranks, int poisoned = -1);
/// The tensors whose keys begin with `scope`, by the rest of their keys. There must be some.
[[nodiscard]] std::map<std::string, std::vector<std::byte>> below(const StateMap& state,
                                                                  const std::string& scope);

}  // namespace lockstep::trainer
