// Features in combination. Seeded cases cover every pair of values of two axes, in a configuration that is
// accepted if one can be found. Each case is held to laws that need no reference.
#include <spdlog/fmt/fmt.h>

#include <array>
#include <map>
#include <random>
#include <set>

#include "tests/trainer/saved_runs.h"
#include "trainer/builtin/data_sets.h"
#include "trainer/builtin/graph_replica.h"
#include "trainer/recipe/recipe.h"
#include "trainer/run/resume.h"
#include "trainer/sync/registry.h"
#include "trainer/sync/wire_costs.h"

namespace lockstep::trainer::all_pairs_test {
namespace {

/// The axes before kFreezing decide whether a case is accepted.
enum Axis : std::size_t {
  kRule,
  kCompressor,
  kOptimizer,
  kSharding,
  kRanks,
  kFreezing,
  kMasking,
  kChange,
  kAxes
};
using Case = std::array<std::size_t, kAxes>;
using Pair = std::array<std::size_t, 4>;  // axis, value, axis, value

constexpr std::array kFrozen{"", "a.", "b.weight", "c."};
/// What changes at resume: the value of an axis, or (kAxes) that an EMA is switched on.
constexpr std::array kChanges{kRanks, kRule, kCompressor, kOptimizer, kSharding, kFreezing, kMasking, kAxes};

template <class Table>
std::vector<Overrides> rows_of(const Table& table) {
  std::vector<Overrides> values;
  for (const auto& row : table.rows())  // `auto` is chosen by timing
    if (row.name != "auto") values.push_back({fmt::format("{}.name={}", table.kind(), row.name)});
  return values;
}

std::array<std::vector<Overrides>, kAxes> make_axes() {
  std::array<std::vector<Overrides>, kAxes> axes{rows_of(synchronisers()), rows_of(comm::compressors()),
                                                 rows_of(optimizers())};
  axes[kRule].push_back(
      {"sync.name=diloco", "sync.period=4", "sync.diloco.fragments=2", "sync.diloco.delay=1"});
  axes[kSharding] = {{}, {"optimizer.shard=true"}};
  axes[kRanks].resize(4);
  for (const std::string name : kFrozen)
    axes[kFreezing].push_back(name.empty() ? Overrides{} : Overrides{"optimizer.rates=['" + name + "*=0']"});
  axes[kMasking] = {{}, {"data.ignore_label=2"}};
  axes[kChange].resize(kChanges.size());
  return axes;
}

class AllPairs : public SavedRuns {
 protected:
  static int ranks_of(const Case& c) { return static_cast<int>(c[kRanks]) + 1; }

  [[nodiscard]] Overrides chosen(const Case& c) const {
    Overrides all;
    for (std::size_t axis = 0; axis < kAxes; ++axis) all = all + axes_[axis][c[axis]];
    return all;
  }
  [[nodiscard]] Overrides settings(const Case& c) const {
    const std::string layers =
        "conv 2 name=a, norm name=n, relu, flatten, linear 8 name=b, relu, linear name=c";
    return Overrides{"model.layers.list=[" + layers + "]",
                     "batch.global=8",
                     "train.steps=9",
                     "rate.peak=0.005",
                     "sync.period=3",
                     "allreduce.name=ring",
                     "eval.microbatches=1",
                     "exchange={bucket_mib: 0.002, first_bucket_mib: 0.001}",
                     "compress={min_elements: 16, exact_steps: 2, sample_every: 6}",
                     "compress.dgc.warmup_steps=4",
                     "compress.powersgd.rank=2",
                     "optimizer.onebit_adam.freeze_steps=3",
                     "sync.delayed.warmup_steps=2",
                     "sync.bounded_staleness.warmup_steps=3"} +
           chosen(c);
  }

  bool accepted(Case c) {
    std::fill(c.begin() + kFreezing, c.end(), 0);
    const auto [known, fresh] = accepted_.try_emplace(c);
    if (fresh) known->second = plan_run(config(chosen(c)), {ranks_of(c), DeviceKind::cpu}).conflicts.empty();
    return known->second;
  }

  static std::vector<Pair> pairs_of(const Case& c) {
    std::vector<Pair> pairs;
    for (std::size_t a = 0; a < kAxes; ++a)
      for (std::size_t b = a + 1; b < kAxes; ++b) pairs.push_back({a, c[a], b, c[b]});
    return pairs;
  }

  [[nodiscard]] std::set<Pair> all_pairs() const {
    std::set<Pair> pairs;
    for (const auto& [a, unused, b, also_unused] : pairs_of({}))
      for (std::size_t i = 0; i < axes_[a].size(); ++i)
        for (std::size_t j = 0; j < axes_[b].size(); ++j) pairs.insert({a, i, b, j});
    return pairs;
  }

  /// Random cases with this pair, those that cover the most open pairs first. One rank accepts nearly
  /// everything and sends nothing, so only its own pairs get it.
  std::vector<Case> candidates(const Pair& pair, const std::set<Pair>& open) {
    std::multimap<std::ptrdiff_t, Case> ranked;
    for (int draw = 0; draw < 60; ++draw) {
      Case c{};
      for (std::size_t axis = 0; axis < kAxes; ++axis)
        c[axis] = axis < kRanks && random_() % 3 == 0 ? 0 : random_() % axes_[axis].size();
      c[kRanks] = 1 + random_() % 3;
      c[pair[0]] = pair[1];
      c[pair[2]] = pair[3];
      ranked.emplace(
          -std::ranges::count_if(pairs_of(c), [&](const Pair& each) { return open.contains(each); }), c);
    }
    std::vector<Case> cases;
    for (auto best = ranked.begin(); cases.size() < 10; ++best) cases.push_back(best->second);
    // Then the plainest cases, in which a compressor and an optimizer that need each other meet.
    for (const Axis axis : {kOptimizer, kCompressor}) {
      for (std::size_t value = 0; value < axes_[axis].size(); ++value) {
        Case c = cases.front();
        std::fill_n(c.begin(), kRanks, 0);
        c[kRanks] = 1;
        c[axis] = value;
        c[pair[0]] = pair[1];
        c[pair[2]] = pair[3];
        cases.push_back(c);
      }
    }
    return cases;
  }

  static std::string rejection(const std::function<void()>& command) {
    try {
      command();
      return "";
    } catch (const Error& error) {
      EXPECT_TRUE(error.fault() == Fault::config || error.fault() == Fault::checkpoint) << error.what();
      return error.what();
    }
  }

  /// Trains run `name`; false if the dry run and the training both reject the case, in the same words.
  bool both_accept(const std::string& name, const Case& c, const Overrides& more = {}) {
    const Config wanted = config(settings(c) + more);
    const auto resumed = resume_point_in(wanted, path(name));
    const std::string dry =
        rejection([&] { static_cast<void>(describe_plan(wanted, ranks_of(c), true, resumed)); });
    EXPECT_EQ(rejection([&] { last_ = run(name, ranks_of(c), settings(c) + more); }), dry);
    return dry.empty();
  }

  [[nodiscard]] std::int64_t predicted_bytes(const Case& c) const {
    const Config wanted = config(settings(c));
    const auto data = open_dataset(wanted);
    const BatchPlan plan = plan_of(wanted, *data, 0, ranks_of(c));
    const GraphReplica model =
        plan_model(wanted, data::describe_samples(*data, wanted.section("data"), true), plan.microbatch);
    const WireCosts wire(model.spec(), Dtype::f32, step_options(wanted, plan, {}), ranks_of(c),
                         make_schedule(wanted, {}, true));
    std::int64_t bytes = 0;
    for (std::int64_t step = 0; step < plan.steps; ++step) bytes += wire.bytes_in(step);
    return bytes;
  }

  /// The frozen parameters of `c` have the bits of run `before`; the other weights have moved.
  void expect_frozen(const Case& c, const StateMap& before, const std::string& after) const {
    const std::string frozen = std::string("model/values/") + kFrozen.at(c[kFreezing]);
    for (const auto& [key, entry] : saved(after).entries) {
      const bool stays = c[kFreezing] != 0 && key.starts_with(frozen);
      if (!stays && !(key.starts_with("model/values/") && key.ends_with("weight"))) continue;
      EXPECT_EQ(entry.bytes == before.entries.at(key).bytes, stays) << after << " " << key;
    }
  }

  /// The case with another value of the axis that changes: an accepted one, if there is any.
  Case changed(const Case& c) {
    const std::size_t axis = kChanges.at(c[kChange]);
    Case other = c;
    if (axis == kAxes) return other;
    const std::size_t others = axes_[axis].size() - 1, first = random_();
    for (std::size_t i = 0; i < others && (i == 0 || !accepted(other)); ++i)
      other[axis] = (c[axis] + 1 + (first + i) % others) % (others + 1);
    return other;
  }

  bool check(const Case& c, const StateMap& initial) {
    SCOPED_TRACE(fmt::format("{} ranks: {}", ranks_of(c), testing::PrintToString(chosen(c))));
    for (const char* name : {"whole", "resumed", "changed"}) std::filesystem::remove_all(path(name));
    if (!both_accept("whole", c)) return false;
    const Outcome whole = last_;
    EXPECT_EQ(whole.end.wire_bytes, predicted_bytes(c));
    expect_frozen(c, initial, "whole");

    run("resumed", ranks_of(c), settings(c) + Overrides{"train.steps=4"});
    const StateMap halfway = saved("resumed");
    std::filesystem::copy(
        path("resumed"), path("changed"),
        std::filesystem::copy_options::recursive | std::filesystem::copy_options::copy_symlinks);
    EXPECT_EQ(hashes_of(run("resumed", ranks_of(c), settings(c))), hashes_of(whole));
    EXPECT_EQ(facts.first_step, 4);

    const Case other = changed(c);
    SCOPED_TRACE(fmt::format("then {} ranks: {}", ranks_of(other), testing::PrintToString(chosen(other))));
    if (both_accept("changed", other, other == c ? Overrides{"train.ema=0.5"} : Overrides{})) {
      EXPECT_EQ(facts.first_step, 4);
      expect_frozen(other, halfway, "changed");
    } else {
      EXPECT_TRUE(!accepted(other) || other[kOptimizer] != c[kOptimizer]);
    }
    return true;
  }

 private:
  std::array<std::vector<Overrides>, kAxes> axes_ = make_axes();
  std::map<Case, bool> accepted_;
  std::mt19937 random_{1};
  Outcome last_;
};

TEST_F(AllPairs, dry_run_agrees_frozen_bits_stay_resume_is_exact_and_bytes_are_as_predicted) {
  // The first step of a delayed rule updates nothing.
  run("initial", 1,
      settings({}) + Overrides{"train.steps=1", "sync.name=delayed", "sync.delayed.warmup_steps=0"});
  const StateMap initial = saved("initial");
  std::set<Pair> open = all_pairs();
  const std::size_t pairs = open.size();
  std::size_t trained = 0, rejected = 0;
  while (!open.empty() && !HasFailure()) {
    const std::vector<Case> cases = candidates(*open.begin(), open);
    const auto found = std::ranges::find_if(cases, [&](const Case& c) { return accepted(c); });
    const Case c = found == cases.end() ? cases.front() : *found;
    EXPECT_EQ(check(c, initial), accepted(c));
    ++(accepted(c) ? trained : rejected);
    open.erase(open.begin());
    if (accepted(c))
      for (const Pair& pair : pairs_of(c))
        if (ranks_of(c) > 1 || pair[0] == kRanks || pair[2] == kRanks) open.erase(pair);
  }
  fmt::print("{} pairs: {} cases trained, {} pairs rejected\n", pairs, trained, rejected);
  EXPECT_GT(rejected, 0U);
  EXPECT_LT(rejected, pairs / 5);
}

}  // namespace
}  // namespace lockstep::trainer::all_pairs_test
