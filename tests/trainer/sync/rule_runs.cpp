#include "tests/trainer/sync/rule_runs.h"

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>

#include "job/files/manifest.h"
#include "tests/support/stored_weights.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/state_file.h"

namespace lockstep::trainer {

double distance(const Overrides& one, const Overrides& other, int ranks) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  static_cast<void>(run_part(scratch.path(), scratch.path() + "/one", one, 0, false, ranks));
  static_cast<void>(run_part(scratch.path(), scratch.path() + "/other", other, 0, false, ranks));
  const StateMap left = read_shared_state(scratch.path() + "/one");
  const StateMap right = read_shared_state(scratch.path() + "/other");
  double most = 0;
  for (const auto& [key, entry] : left.entries) {
    if (!key.starts_with("model/values/")) continue;
    const std::string_view name = std::string_view(key).substr(std::string_view("model/values/").size());
    const StateReader ours = StateReader(left).scope("model/values");
    const StateReader theirs = StateReader(right).scope("model/values");
    const std::vector<float> a = ours.floats(name, entry.shape), b = theirs.floats(name, entry.shape);
    for (std::size_t i = 0; i < a.size(); ++i)
      most = std::max(most, std::abs(static_cast<double>(a[i]) - static_cast<double>(b[i])));
  }
  EXPECT_FALSE(left.entries.empty());
  return most;
}

void expect_exact_resume(const Overrides& overrides, int stop_after, int ranks) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5");
  const Outcome whole = run_part(scratch.path(), scratch.path() + "/whole", overrides, 0, false, ranks);
  const Outcome part =
      run_part(scratch.path(), scratch.path() + "/part", overrides, stop_after, false, ranks);
  EXPECT_EQ(part.exit_code, 75);
  EXPECT_LT(part.end.steps, whole.end.steps);
  const Outcome rest = run_part(scratch.path(), scratch.path() + "/part", overrides, 0, true, ranks);
  EXPECT_EQ(hashes_of(rest), hashes_of(whole));
  EXPECT_EQ(rest.evaluation.values, whole.evaluation.values);
}

std::vector<StateMap> own_states(const Overrides& overrides, int ranks, int poisoned) {
  const ScratchDirectory scratch;
  write_tiny_images(scratch.path() + "/images.h5", poisoned);
  static_cast<void>(run_part(scratch.path(), scratch.path() + "/run", overrides, 0, false, ranks));
  std::vector<StateMap> states;
  const std::string place = scratch.path() + "/run/checkpoints/latest/";
  for (int rank = 0; rank < ranks; ++rank)
    states.push_back(read_state_file(place + rank_file(complete_manifest(place).writer_of(rank))));
  return states;
}

std::map<std::string, std::vector<std::byte>> below(const StateMap& state, const std::string& scope) {
  std::map<std::string, std::vector<std::byte>> found;
  for (const auto& [key, entry] : state.entries) {
    if (key.starts_with(scope)) found[key.substr(scope.size())] = entry.bytes;
  }
  EXPECT_FALSE(found.empty()) << scope;
  return found;
}

}  // namespace lockstep::trainer
