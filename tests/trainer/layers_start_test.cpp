// Layers whose values do not come from chance alone, in whole runs: whitened weights are the same at any
// number of ranks, and what is fixed stays as it is while all else trains.
#include <gtest/gtest.h>

#include <map>

#include "tests/support/refusal.h"
#include "tests/support/stored_weights.h"
#include "tests/support/tiny_run.h"
#include "trainer/checkpoint/checkpoint.h"

namespace lockstep::trainer::layers_start_test {
namespace {

const Overrides kFast{
    "model.name=layers", "train.reproducible=true",
    "model.layers.list=[conv 8 kernel=2 padding=0 start=whitened, gelu, conv 8 start=identity "
    "bias=false, max_pool, norm scale=false momentum=0.4, gelu, flatten, linear]"};

class LayersStart : public testing::Test {
 protected:
  LayersStart() { write_tiny_images(scratch_.path() + "/images.h5"); }
  /// Slots after so many steps.
  std::map<std::string, std::vector<float>> after(int steps, int ranks, const Overrides& more = {}) {
    const std::string place = scratch_.path() + "/" + std::to_string(++runs_);
    Overrides overrides = kFast;
    overrides.push_back("train.steps=" + std::to_string(steps));
    overrides.insert(overrides.end(), more.begin(), more.end());
    static_cast<void>(run_part(scratch_.path(), place, overrides, 0, false, ranks));
    std::map<std::string, std::vector<float>> slots;
    for (const auto& [key, entry] : read_shared_state(place).entries) {
      if (!key.starts_with("model/values/")) continue;
      const auto* values = reinterpret_cast<const float*>(entry.bytes.data());
      slots[key.substr(13)] = {values, values + entry.shape.count()};
    }
    return slots;
  }
  ScratchDirectory scratch_;
  int runs_ = 0;
};

TEST_F(LayersStart, fixed_slots_stay_and_the_others_train) {
  const auto early = after(1, 1), late = after(6, 1);
  ASSERT_EQ(early.size(), 7U);
  for (const auto& [name, values] : early) {
    const bool fixed = name == "0.weight" || name == "4.weight";
    EXPECT_EQ(values == late.at(name), fixed) << name;
  }
  EXPECT_EQ(late.at("4.weight"), std::vector<float>(8, 1.0f));
  const auto asked = after(6, 1, {"optimizer.rates=[\"*=1\"]", "optimizer.sgd.weight_decay=0.1"});
  EXPECT_EQ(asked.at("0.weight"), late.at("0.weight")) << "no rate moves them, nor does decay";
}

TEST_F(LayersStart, any_number_of_ranks_begins_and_trains_alike) {
  const auto one = after(4, 1);
  EXPECT_EQ(after(4, 2), one);
  EXPECT_EQ(after(4, 4), one);
}

TEST_F(LayersStart, resumed_run_repeats_the_original) {
  const auto run = [&](const std::string& name, int stop_after, bool resume) {
    return hashes_of(run_part(scratch_.path(), scratch_.path() + "/" + name, kFast, stop_after, resume, 2));
  };
  const Hashes whole = run("whole", 0, false);
  static_cast<void>(run("parts", 3, false));
  EXPECT_EQ(run("parts", 0, true), whole);
}

TEST_F(LayersStart, whitening_is_for_the_first_layer_and_as_many_outputs_as_there_are) {
  const auto train = [&](const std::string& list) {
    static_cast<void>(after(1, 1, {"model.layers.list=[" + list + ", flatten, linear]"}));
  };
  expect_error(Fault::config, {"layer 1", "first layer"},
               [&] { train("relu, conv 8 kernel=2 start=whitened"); });
  expect_error(Fault::config, {"layer 0", "channels, at most 8"},
               [&] { train("conv 10 kernel=2 start=whitened"); });
  expect_error(Fault::config, {"layer 0", "even"}, [&] { train("conv 7 kernel=2 start=whitened"); });
  expect_error(Fault::config, {"layer 0", "start"}, [&] { train("conv 8 start=zero"); });
}

}  // namespace
}  // namespace lockstep::trainer::layers_start_test
