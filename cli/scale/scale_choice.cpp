#include "cli/scale/scale_choice.h"

#include <algorithm>

#include "analysis/scaling/choice.h"
#include "analysis/scaling/run_times.h"
#include "analysis/scaling/script_study.h"
#include "core/config/setting_value.h"
#include "core/excerpt.h"
#include "trainer/metric/criterion.h"
#include "trainer/setup/parts.h"

namespace lockstep::cli {

namespace {

using SettingList = std::vector<std::string>;

/// Returns the groups of a rule: one per node, if the nodes are known, so that only deltas cross the network.
int rule_groups(const ScaleRequest& request, const Config& config, int ranks) {
  const comm::LinkSimulation simulation = trainer::link_simulation(config);
  int nodes = request.jobs.nodes.empty() ? 1 : request.jobs.nodes.back();
  if (!simulation.link.empty()) nodes = ranks / std::max(1, simulation.ranks_per_node);
  if (nodes > 1 && ranks % nodes == 0) return nodes;
  return ranks % 2 == 0 ? 2 : ranks;
}

/// Returns the settings that undo the user's own rule and compression rules.
SettingList exact_settings(const Config& config) {
  SettingList settings;
  if (config.part_name("sync") != "bulk") settings = {"sync.name=bulk", "sync.period=0"};
  if (!config.section("compress").texts("rules").empty()) settings.emplace_back("compress.rules=[]");
  return settings;
}

}  // namespace

void plan_choice(const ScaleRequest& request, const Config& config, scaling::Wanted& wanted) {
  const cxxopts::ParseResult& words = request.words;
  if (words.count("choose") == 0) return;
  if (words.count("ranks") == 0) wanted.ranks = {wanted.ranks.back()};
  if (wanted.ranks.size() > 1 || wanted.ranks.front() == 1 || wanted.modes.size() > 1)
    throw Error(Fault::config, "--choose compares settings at one size of at least two ranks",
                "give the size of your job, as in -n 4 or --nodes 2, and omit --mode both");
  if (words.count("timing-only") > 0)
    throw Error(Fault::config, "--choose must train, so it cannot have --timing-only",
                "to compare only step times, use --sweep without --choose");
  const Config own = config.untracked();
  std::vector<SettingList> all{{"compress.name=none"}};
  const int ranks = wanted.ranks.front();
  if (wanted.settings.empty())
    wanted.settings =
        scaling::choice_ladder(ranks, rule_groups(request, own, ranks), !request.script.empty());
  // The baseline has the first value of each of the script's arguments.
  SettingList arguments = wanted.settings.front();
  std::erase_if(arguments,
                [&](const std::string& each) { return !scaling::is_argument(request.script, each); });
  all.front().insert(all.front().end(), arguments.begin(), arguments.end());
  for (const SettingList& each : wanted.settings)
    if (!std::ranges::is_permutation(each, all.front()) &&
        !(each == arguments && own.part_name("compress") == "none"))
      all.push_back(each);
  const SettingList exact = exact_settings(own);
  for (SettingList& each : all) each.insert(each.begin(), exact.begin(), exact.end());
  wanted.settings = std::move(all);
}

void describe_choice(const cxxopts::ParseResult& words, scaling::Study& study) {
  study.chooses = words.count("choose") > 0;
  if (const std::string gap = study.chooses ? words["choose"].as<std::string>() : ""; !gap.empty()) {
    study.tolerance = read_real(gap).value_or(0);
    if (!(study.tolerance > 0))
      throw Error(Fault::config, "--choose=" + excerpt(gap) + " is not a positive number",
                  "give the largest acceptable gap in the loss, as in --choose=0.05");
  }
  if (study.target.empty() || !(study.chooses || study.script)) return;
  if (study.target.find(", ") != std::string::npos)
    throw Error(Fault::config, "this study can follow only one target, but train.until has " + study.target,
                "keep one of them");
  if (const std::string metric = scaling::metric_of(study.target); !trainer::known_direction(metric))
    throw Error(Fault::config, "it is unknown whether '" + excerpt(metric) + "' should rise or fall",
                "give the metric a name that ends in loss, error or accuracy");
}

}  // namespace lockstep::cli
