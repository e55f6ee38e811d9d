// A fixture for tests that train tiny runs, resume them, and look at their checkpoints and notes.
#pragma once

#include <gtest/gtest.h>

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <string>
#include <vector>

#include "tests/support/stored_weights.h"
#include "tests/support/thread_world.h"
#include "tests/support/tiny_run.h"
#include "trainer/checkpoint/checkpoint.h"

namespace lockstep::trainer {

inline Overrides operator+(Overrides first, const Overrides& second) {
  first.insert(first.end(), second.begin(), second.end());
  return first;
}

class SavedRuns : public testing::Test {
 protected:
  SavedRuns() { write_tiny_images(path("images.h5")); }

  [[nodiscard]] std::string path(const std::string& name) const { return scratch_.path() + "/" + name; }

  /// By default three linear layers "a", "b" and "c" without dropout.
  [[nodiscard]] Config config(const Overrides& overrides) const {
    const Overrides model{
        "model.name=layers",
        "model.layers.list=[flatten, linear 8 name=a, relu, linear 8 name=b, relu, linear name=c]"};
    return tiny_config(scratch_.path(), "images", model + overrides);
  }

  /// Trains run `name`, from its checkpoint if it has one.
  Outcome run(const std::string& name, int ranks, const Overrides& overrides) {
    std::filesystem::create_directories(path(name));
    const Config settings = config(overrides);
    Outcome outcome;
    comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
      Notes log;
      const Outcome own = train(settings, world, log, {.run_directory = path(name), .resume = true});
      if (world.rank() != 0) return;
      outcome = own;
      notes = log.text;
      facts = log.facts;
    });
    return outcome;
  }

  [[nodiscard]] StateMap saved(const std::string& name) const { return read_shared_state(path(name)); }

  /// All f32 entries of the newest checkpoint whose keys begin with `prefix`.
  [[nodiscard]] std::vector<float> floats(const std::string& name,
                                          const std::string& prefix = "model/values/") const {
    const StateMap state = saved(name);
    std::vector<float> all;
    for (const auto& [key, entry] : state.entries) {
      if (!key.starts_with(prefix) || entry.dtype != Dtype::f32) continue;
      const std::vector<float> values = StateReader(state).floats(key, entry.shape);
      all.insert(all.end(), values.begin(), values.end());
    }
    return all;
  }

  [[nodiscard]] static float distance(const std::vector<float>& a, const std::vector<float>& b) {
    if (a.empty() || a.size() != b.size()) return NAN;
    float squares = 0;
    for (std::size_t i = 0; i < a.size(); ++i) squares += (a[i] - b[i]) * (a[i] - b[i]);
    return std::sqrt(squares);
  }

  [[nodiscard]] testing::AssertionResult noted(const std::string& text) const {
    return testing::AssertionResult(notes.find(text) != std::string::npos) << notes;
  }

  std::string notes;  ///< of the last run
  RunFacts facts;

 private:
  struct Notes final : RunLog {
    void start(const RunFacts& given) override { facts = given; }
    void note(std::string_view note) override { text.append(note).append("\n"); }
    void step(const StepRecord& /*record*/) override {}
    void evaluation(std::int64_t /*step*/, const Evaluation& /*evaluation*/, bool /*best*/) override {}
    void checkpoint(std::int64_t /*step*/, const std::string& /*path*/, double /*seconds*/) override {}
    void finish(const RunEnd& /*end*/) override {}
    std::string text;
    RunFacts facts;
  };

  ScratchDirectory scratch_;
};

}  // namespace lockstep::trainer
