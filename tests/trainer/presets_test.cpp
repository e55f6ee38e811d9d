// Presets, their precedence, and the warning about rules that converge slowly.
#include "core/config/presets.h"

#include "comm/patience.h"
#include "core/config/config_text.h"
#include "tests/support/refusal.h"
#include "tests/support/thread_world.h"
#include "tests/support/unselected_notes.h"
#include "tests/trainer/saved_runs.h"
#include "trainer/builtin/config_schema.h"
#include "trainer/recipe/recipe.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::trainer::presets_test {
namespace {

Config parsed(const std::string& yaml, const Overrides& overrides = {}) {
  return Config::parse(yaml, "recipe.yaml", overrides, config_schema());
}

std::string choice(const Config& config) {
  return config.part_name("sync") + " " + std::to_string(config.section("sync").integer("period")) + " " +
         config.part_name("compress");
}

const std::string kPlain = "model: mlp\n", kAcross = kPlain + "preset: across_sites\n";

TEST(Preset, across_sites_keeps_each_group_on_one_host) {
  const auto groups = [](const std::vector<int>& hosts, const Overrides& overrides = {}) {
    std::int64_t found = 0;
    comm::run_ranks_as_threads(comm::Topology(hosts), [&](comm::World& world) {
      comm::Control control(world.transport(comm::Deadline::kForever_s));
      const Config config = with_site_groups(parsed(kAcross, overrides), "", control);
      const SyncTraits rule = sync_options(config, world.size()).traits;
      EXPECT_FALSE(rule.misfit.has_value());
      if (world.rank() == 0) found = world.size() / rule.replica_ranks;
    });
    return found;
  };
  EXPECT_EQ(groups({0, 0, 1, 1, 2, 2}), 3);
  EXPECT_EQ(groups({0, 1, 2, 3, 4}), 5);
  EXPECT_EQ(groups({0, 0, 0, 0, 1, 1}), 3);
  EXPECT_EQ(groups({0, 0, 0, 0}), 2);
  EXPECT_EQ(groups({0, 0, 0}), 3);
  EXPECT_EQ(groups({0, 1, 2, 3}, {"sync.hybrid.groups=2"}), 2);
}

TEST(Preset, yields_to_its_own_file_and_to_later_overrides) {
  EXPECT_EQ(choice(parsed(kPlain)), "bulk 0 none");
  EXPECT_EQ(choice(parsed(kAcross)), "hybrid 8 int4");
  EXPECT_EQ(choice(parsed(kAcross + "compress: int8\n")), "hybrid 8 int8");
  EXPECT_EQ(choice(parsed(kPlain + "compress: int8\n", {"preset=across_sites"})), "hybrid 8 int4");
  EXPECT_EQ(choice(parsed(kPlain, {"preset=across_sites", "sync.period=3"})), "hybrid 3 int4");
  EXPECT_EQ(choice(parsed(kPlain, {"sync.period=3", "preset=across_sites"})), "hybrid 8 int4");
  EXPECT_EQ(choice(parsed(kPlain).with({"preset=slow_network"})), "bulk 0 int4");
  expect_error(Fault::config, {"across_site"}, [] { parsed(kPlain, {"preset=across_site"}); });
}

TEST(Preset, another_one_leaves_nothing_of_it_also_in_a_saved_config) {
  for (const std::string& text : {kAcross, parsed(kAcross).resolved()}) {
    for (const std::string other : {"preset=none", "preset=fast_network", "preset=slow_network"}) {
      EXPECT_EQ(parsed(text, {other}).fingerprint(), parsed(kPlain, {other}).fingerprint()) << other;
      EXPECT_TRUE(unselected_notes(parsed(text, {other})).empty()) << other;
    }
  }
}

TEST(Preset, a_saved_config_keeps_its_values_and_can_be_edited) {
  const std::string saved = parsed(kAcross, {"sync.period=3"}).resolved();
  EXPECT_EQ(choice(parsed(saved, {"preset=across_sites"})), "hybrid 3 int4");
  EXPECT_NE(preset_text(parsed(saved)).find("sync.period=3 (instead of 8)"), std::string::npos);

  for (const std::string other : {"none", "slow_network"}) {
    std::string edited = parsed(kPlain, {"preset=" + other}).resolved();
    const std::string before = "preset:\n  name: " + other;
    edited.replace(edited.find(before), before.size(), "preset:\n  name: across_sites");
    EXPECT_EQ(parsed(edited).fingerprint(), parsed(kAcross).fingerprint()) << other;
  }
}

TEST(Preset, overrides_between_configs_restore_what_it_would_replace) {
  const Config from = parsed(kPlain), to = parsed(kAcross + "compress: none\n");
  EXPECT_EQ(from.with(overrides_between(from.resolved(), to.resolved())).fingerprint(), to.fingerprint());
}

class ConvergenceWarning : public SavedRuns {
 protected:
  /// Empty if there is none.
  std::string warning(const Overrides& overrides, int ranks = 4) {
    const RunPlan plan = plan_run(config(overrides), {ranks, DeviceKind::cpu});
    EXPECT_TRUE(plan.conflicts.empty()) << overrides.front();
    for (const std::string& note : plan.notes)
      if (note.find("nats behind") != std::string::npos) return note;
    return "";
  }
};

TEST_F(ConvergenceWarning, names_a_setting_for_the_rules_that_fall_behind) {
  for (const std::string rule : {"delayed", "bounded_staleness"})
    EXPECT_NE(warning({"sync=" + rule, "sync." + rule + ".predict=off"}, 1).find("rate.peak"),
              std::string::npos)
        << rule;
  for (const std::string rule : {"local_sgd", "slowmo", "gossip", "easgd", "diloco", "hybrid"})
    EXPECT_NE(warning({"sync=" + rule}).find("preset=across_sites"), std::string::npos) << rule;
}

TEST_F(ConvergenceWarning, is_absent_for_presets_and_neutral_settings) {
  for (const std::string preset : {"none", "fast_network", "slow_network", "across_sites"})
    EXPECT_EQ(warning({"preset=" + preset}), "");
  EXPECT_EQ(warning({"sync=delayed", "sync.delayed.steps=0"}), "");
  EXPECT_EQ(warning({"sync=delayed"}), "");
  EXPECT_EQ(warning({"sync=local_sgd", "sync.period=1"}), "");
  EXPECT_EQ(warning({"sync=local_sgd"}, 1), "");
  EXPECT_EQ(warning({"sync=hybrid", "sync.hybrid.asynchronous=true"}), "");
}

}  // namespace
}  // namespace lockstep::trainer::presets_test
