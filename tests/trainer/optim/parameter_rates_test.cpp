// optimizer.rates in whole runs: frozen slots keep every bit with every optimizer, sharded, clipped or
// compressed; a resumed run repeats the original; patterns that match nothing are refused.
#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <filesystem>

#include "tests/support/refusal.h"
#include "tests/support/stored_weights.h"
#include "tests/support/tiny_run.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/optim/parameter_rates.h"

namespace lockstep::trainer::parameter_rates_test {
namespace {

Overrides join(Overrides first, const Overrides& second) {
  first.insert(first.end(), second.begin(), second.end());
  return first;
}

/// Freezes what lies before the last block, and a slot within it.
const Overrides kFrozen{
    "optimizer.rates=[\"transformer.h.1.ln_1.weight=0\", \"transformer.ln_f.*=5\", \"transformer.h.1.*=1\", "
    "\"*=0\"]"};

/// All others stay as they were drawn.
const Overrides kLastNorm{"optimizer.rates=[\"transformer.ln_f.*=1\", \"*=0\"]"};

class SlotRates : public testing::Test {
 protected:
  SlotRates() {
    write_tiny_images(scratch_.path() + "/images.h5");
    write_tiny_tokens(scratch_.path() + "/tokens.h5");
  }
  [[nodiscard]] std::string place(const std::string& directory) const {
    return scratch_.path() + "/" + directory;
  }
  Hashes train(const Overrides& overrides, int ranks, const std::string& directory, bool resume = false) {
    std::filesystem::create_directories(place(directory));
    return hashes_of(
        run_tiny(tiny_config(scratch_.path(), "tokens", overrides), ranks,
                 {.run_directory = place(directory), .resume = resume, .asked_to_stop = nullptr}));
  }
  /// Slots whose bytes differ between the newest checkpoints of two runs.
  [[nodiscard]] std::vector<std::string> moved(const std::string& one, const std::string& other) const {
    const StateMap a = read_shared_state(place(one)), b = read_shared_state(place(other));
    std::vector<std::string> names;
    for (const auto& [key, entry] : a.entries) {
      if (key.starts_with("model/values/") && b.entries.at(key).bytes != entry.bytes)
        names.push_back(key.substr(std::string("model/values/").size()));
    }
    return names;
  }
  ScratchDirectory scratch_;
};

bool trains(const std::string& slot) {
  return slot.starts_with("transformer.ln_f.") ||
         (slot.starts_with("transformer.h.1.") && slot != "transformer.h.1.ln_1.weight");
}

TEST_F(SlotRates, frozen_slots_keep_their_bits_with_every_optimizer) {
  for (const auto& row : optimizers().rows()) {
    SCOPED_TRACE(row.name);
    const std::string name(row.name);
    Overrides base{"optimizer.name=" + name, "train.clip_norm=0.1", "train.ema=0.5"};
    if (name == "onebit_adam") base.emplace_back("compress.name=onebit_adam");
    static_cast<void>(train(join(base, kLastNorm), 2, name + "-start"));
    const Hashes whole = train(join(base, kFrozen), 2, name);
    const std::vector<std::string> slots = moved(name + "-start", name);
    EXPECT_EQ(slots.size(), 13U);
    for (const std::string& slot : slots) EXPECT_TRUE(trains(slot)) << slot;
    EXPECT_EQ(train(join(join(base, kFrozen), {"optimizer.shard=true"}), 2, name + "-sharded"), whole);
    EXPECT_NE(train(base, 2, name + "-free"), whole) << "negative control";
  }
}

/// After one step only slots that start at 0 hide their decay.
TEST_F(SlotRates, pattern_makes_slots_decay_that_would_not_by_themselves) {
  const Overrides base{"optimizer.name=adamw", "optimizer.adamw.weight_decay=0.5", "train.steps=1"};
  static_cast<void>(train(base, 2, "own"));
  const Hashes all = train(join(base, {"optimizer.decays=[\"*=1\"]"}), 2, "all");
  static_cast<void>(train(join(base, {"optimizer.decays=[\"*.ln_f.*=1\"]"}), 2, "one"));
  static_cast<void>(train(join(base, {"optimizer.decays=[\"*.ln_f.*=0\"]"}), 2, "none"));
  const std::vector<std::string> norms{"transformer.h.0.ln_1.weight", "transformer.h.0.ln_2.weight",
                                       "transformer.h.1.ln_1.weight", "transformer.h.1.ln_2.weight",
                                       "transformer.ln_f.weight"};
  EXPECT_EQ(moved("own", "all"), norms);
  EXPECT_EQ(moved("own", "one"), std::vector{norms.back()});
  EXPECT_EQ(moved("own", "none"), std::vector<std::string>{});
  EXPECT_EQ(train(join(base, {"optimizer.decays=[\"*=1\"]", "optimizer.shard=true"}), 2, "all-sharded"), all);
}

TEST_F(SlotRates, resumed_run_repeats_the_original_also_compressed) {
  for (const char* compressor : {"none", "int8", "topk", "powersgd"}) {
    const std::string name = compressor;
    const Overrides base = join(kFrozen, {"compress.name=" + name, "compress.min_elements=16",
                                          "compress.exact_steps=0", "optimizer.name=sgd"});
    const Hashes whole = train(join(base, {"train.steps=6"}), 2, name);
    static_cast<void>(train(join(base, {"train.steps=3"}), 2, name + "-half"));
    EXPECT_EQ(train(join(base, {"train.steps=6"}), 2, name + "-half", true), whole) << name;
    for (const std::string& slot : moved(name, "none")) EXPECT_TRUE(trains(slot)) << slot;
  }
}

/// Adam's law: without a first moment no element moves by more than the rate in its first update.
TEST_F(SlotRates, slot_that_trains_late_begins_with_steps_as_long_as_the_rate) {
  const Overrides base{"optimizer.name=adamw",      "optimizer.adamw.beta1=0",
                       "optimizer.adamw.beta2=0.9", "optimizer.adamw.weight_decay=0",
                       "rate_shape=constant",       "rate.peak=0.001"};
  for (const char* run : {"late", "same"})
    static_cast<void>(train(join(join(base, kLastNorm), {"train.steps=20"}), 1, run));
  const StateMap before = read_shared_state(place("late"));
  static_cast<void>(train(join(base, {"train.steps=21"}), 1, "late", true));
  const StateMap after = read_shared_state(place("late"));
  const std::string slot = "model/values/transformer.h.0.mlp.c_fc.weight";
  const Shape& shape = before.entries.at(slot).shape;
  const auto old = StateReader(before).floats(slot, shape), moved = StateReader(after).floats(slot, shape);
  float longest = 0;
  for (std::size_t i = 0; i < old.size(); ++i) longest = std::max(longest, std::abs(moved[i] - old[i]));
  EXPECT_NEAR(longest, 0.001, 1e-5);
  const Hashes twice_resumed = train(join(base, {"train.steps=24"}), 1, "late", true);
  EXPECT_EQ(train(join(base, {"train.steps=24"}), 1, "same", true), twice_resumed);
}

TEST_F(SlotRates, reproducible_mode_has_the_same_bits_at_any_number_of_ranks) {
  const Overrides base = join(kFrozen, {"train.reproducible=true", "train.clip_norm=0.05"});
  const Hashes alone = train(base, 1, "1");
  for (const int ranks : {2, 4}) EXPECT_EQ(train(base, ranks, std::to_string(ranks)), alone) << ranks;
}

TEST_F(SlotRates, gradients_of_frozen_slots_do_not_count_in_the_norm) {
  const auto after_a_step = [&](const char* rates, const std::string& bound) {
    return train({"optimizer.name=sgd", "train.steps=1", rates, "train.clip_norm=" + bound}, 1, "norm");
  };
  const auto clips = [&](const char* rates, const std::string& bound) {
    return after_a_step(rates, bound) != after_a_step(rates, "1e9");
  };
  const char* const head = "optimizer.rates=[\"*.ln_f.bias=1\", \"*=0\"]";
  EXPECT_TRUE(clips(head, "1e-3")) << "negative control";
  const std::vector<std::string> bounds{"4", "2", "1", "0.5", "0.25", "0.125"};
  EXPECT_TRUE(std::ranges::any_of(bounds, [&](const std::string& bound) {
    return clips("optimizer.rates=[]", bound) && !clips(head, bound);
  }));
}

SlotLayout layout() {
  return SlotLayout(
      {{"fc.bias", Shape{2}}, {"fc.weight", Shape{2, 3}}, {"layer1.0.conv1.weight", Shape{3, 3}}});
}

TEST(RateFactorsOf, first_rule_that_matches_counts) {
  EXPECT_TRUE(rate_factors({}, layout()).empty());
  EXPECT_EQ(rate_factors({"*.bias=2", "fc.*=10", "layer?.*=0"}, layout()), (RateFactors{2, 10, 0}));
  EXPECT_EQ(rate_factors({"fc.weight=0.5"}, layout()), (RateFactors{1, 0.5f, 1}));
}

TEST(RateFactorsOf, what_means_nothing_is_refused) {
  const auto refused = [](const std::string& rule, const std::string& word) {
    expect_error(Fault::config, {word}, [&] { static_cast<void>(rate_factors({rule}, layout())); });
  };
  for (const char* rule : {"fc.*", "=1", "fc.*=", "fc.*=-1", "fc.*=fast", "fc.*=1x", "fc.*=inf", "fc.*=nan"})
    refused(rule, rule);
  refused("*=0", "nothing to train");
  refused("layer2.*=0", "no parameter matches 'layer2.*'");
  try {
    static_cast<void>(rate_factors({"layr1.*=0"}, layout()));
  } catch (const Error& error) {
    EXPECT_NE(error.hint().find("did you mean 'layer1.*'"), std::string::npos) << error.hint();
  }
}

}  // namespace
}  // namespace lockstep::trainer::parameter_rates_test
