#include "analysis/scaling/caveats.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <cmath>
#include <map>
#include <set>

#include "analysis/scaling/bottleneck.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/script_study.h"
#include "core/text.h"
#include "job/report/run_files.h"

namespace lockstep::scaling {

namespace {

/// Earlier versions stored this disclosure as a note.
bool notes_shared_cores(const std::string& note) { return note.find(" ranks shared ") != std::string::npos; }

bool has_real_times(const Study& study) {
  return std::ranges::any_of(study.points, [](const Point& point) {
    return !std::ranges::all_of(point.launches, &Launch::is_simulated);
  });
}

void add_simulations(const Study& study, std::vector<std::string>& disclosures) {
  bool straggler = false, shared_gpus = false;
  const bool knows_stragglers = trainer::settings_in(study.config).contains("debug.straggler_rank");
  for (const Curve& curve : study.curves) {
    const auto value = [&](const char* key) { return number_setting(study.config, curve.settings, key); };
    straggler = straggler || (knows_stragglers && value("debug.straggler_rank") != -1);
    shared_gpus = shared_gpus || value("device.cuda.share") > 0;
  }
  for (const std::string unit : {"step", "sample"}) {
    std::set<double> sleeps;
    for (const Curve& curve : study.curves)
      sleeps.insert(number_setting(study.config, curve.settings, "debug." + unit + "_ms"));
    sleeps.erase(0);
    if (!sleeps.empty())
      disclosures.push_back(
          fmt::format("Compute time is emulated: ranks sleep {0:g} ms per {1} (debug.{1}_ms).",
                      fmt::join(sleeps, " or "), unit));
  }
  std::set<std::string> links;
  for (const Curve& curve : study.curves) links.insert(simulated_link_of(study, curve));
  links.erase("");
  if (!links.empty())
    disclosures.push_back(
        fmt::format("The network is simulated: {} (debug.link).", fmt::join(links, " or ")));
  if (uses_simulated_time(study) && !has_real_times(study))
    disclosures.emplace_back("All times are simulated: only those sleeps and that link take any.");
  else if (uses_simulated_time(study))
    disclosures.emplace_back(
        "Times are simulated, so that only those sleeps and that link take any, but those of asynchronous "
        "rules are measured.");
  if (straggler) disclosures.emplace_back("A straggler is simulated (debug.straggler_rank).");
  if (shared_gpus) disclosures.emplace_back("Ranks may have shared GPUs (device.cuda.share).");
}

void add_sharing(const Study& study, std::vector<std::string>& disclosures) {
  const Point *emulated = nullptr, *smallest_crowded = nullptr;
  for (const std::size_t at : wanted_points(study)) {
    const Point& point = study.points[at];
    if (point.placement.machines < point.nodes && (emulated == nullptr || point.nodes > emulated->nodes))
      emulated = &point;
    if (point.placement.cores < point.placement.threads &&
        (smallest_crowded == nullptr || point.ranks < smallest_crowded->ranks))
      smallest_crowded = &point;
  }
  if (emulated != nullptr)
    disclosures.push_back(
        fmt::format("Nodes are emulated: {} hosts ran on {} and shared its cores and memory.",
                    emulated->nodes, count_text(emulated->placement.machines, "machine")));
  if (smallest_crowded != nullptr)
    disclosures.push_back(fmt::format(
        "Cores are shared from {} on: {} compute threads had {}.", ranks_text(smallest_crowded->ranks),
        smallest_crowded->placement.threads, count_text(smallest_crowded->placement.cores, "core")));
}

/// A resumed study may use another partition, and a partition may have several kinds of node.
void add_mixed_hardware(const Study& study, std::vector<std::string>& disclosures) {
  std::map<std::string, std::set<int>> sizes;
  for (const std::size_t at : wanted_points(study))
    for (const std::string& kind : study.points[at].placement.hardware)
      sizes[kind].insert(study.points[at].ranks);
  if (sizes.size() < 2) return;
  const auto text = [](const auto& kind) {
    return fmt::format("{} (ranks: {})", kind.first, fmt::join(kind.second, ", "));
  };
  disclosures.push_back("Speed-ups compare different kinds of node: " + join_texts(sizes, "; ", text) + ".");
}

void add_missing_points(const Study& study, std::vector<std::string>& caveats) {
  std::vector<std::string> missing;
  for (const std::size_t at : wanted_points(study)) {
    const Point& point = study.points[at];
    if (!point.launches.empty()) continue;
    const std::string text = ranks_text(point.ranks) + settings_text(point.settings, " with ") +
                             (point.failure.empty() ? "" : " (failed)");
    if (std::ranges::count(missing, text) == 0) missing.push_back(text);
  }
  if (!missing.empty()) caveats.push_back(fmt::format("Not measured: {}.", fmt::join(missing, "; ")));
}

/// Traces have few steps and an overhead of their own, so a wait in them can exceed the whole timed step.
void add_unlike_traces(const Study& study, std::vector<std::string>& caveats) {
  constexpr double kUnlike = 1.25;
  std::set<int> sizes;
  for (const Row& row : rows_of(study))
    if (row.traced_ms > 0 && std::abs(std::log(row.traced_ms / row.step_ms.value)) > std::log(kUnlike))
      sizes.insert(row.point->ranks);
  if (sizes.empty()) return;
  caveats.push_back(
      fmt::format("Traced and timed steps differ by more than 25 % (ranks: {}). There, comm ms, the "
                  "proportions of the breakdown and the factors describe only the traced steps.",
                  fmt::join(sizes, ", ")));
}

void add_disturbances(const Study& study, std::vector<std::string>& caveats) {
  std::vector<std::vector<double>> series;
  std::vector<double> others;
  for (const Point& point : study.points) {
    series.emplace_back();
    for (const Launch& launch : point.launches) {
      series.back().push_back(launch.step_ms);
      others.push_back(launch.other_cores);
    }
  }
  if (const double cores = report::arithmetic_mean(others).value; cores > kFewCores)
    caveats.push_back(
        fmt::format("Other programs kept {:.1f} cores of the machine busy between launches, which may have "
                    "slowed the measured runs.",
                    cores));
  const bool apart = spans_invocations(study);
  if (const report::Drift change = report::drift(series);
      change.chance < 0.05 && std::abs(change.change) > 0.05)
    caveats.push_back(fmt::format(
        "The machine became {:.0f} % {} during the study.{}", 100 * std::abs(change.change),
        change.change > 0 ? "slower" : "faster",
        apart ? "" : " Speed-ups compare neighbouring launches, which limits the effect on them."));
  if (!apart) return;
  caveats.emplace_back(study.separate_jobs
                           ? "Each node count was measured in its own Slurm job. The confidence intervals do "
                             "not cover variation between allocations."
                           : "Some speed-ups compare launches from different invocations of the study, and "
                             "the machine may have changed in between.");
}

}  // namespace

std::string unrepeated_text(const Study& study) {
  std::vector<std::string> names;
  bool all = true;
  for (const std::size_t at : wanted_points(study)) {
    const Point& point = study.points[at];
    all = all && point.launches.size() < kFewestRepeats;
    if (!point.launches.empty() && point.launches.size() < kFewestRepeats)
      names.push_back(ranks_text(point.ranks) + batch_text(point, ", batch ") +
                      settings_text(point.settings, ", "));
  }
  if (names.empty() || !has_real_times(study)) return "";
  if (all)
    return "No point has three launches, so the uncertainty of the step times and their ratios is unknown.";
  return fmt::format("Fewer than three launches, so the uncertainty of their figures is unknown: {}.",
                     fmt::join(names, "; "));
}

bool spans_invocations(const Study& study) {
  std::map<int, int> calls;  // by round
  for (const std::size_t at : wanted_points(study))
    for (const Launch& launch : study.points[at].launches)
      if (calls.emplace(launch.round, launch.call).first->second != launch.call) return true;
  return false;
}

std::vector<std::string> disclosures_of(const Study& study) {
  std::vector<std::string> disclosures = script_disclosures(study);
  add_simulations(study, disclosures);
  if (has_real_times(study)) add_sharing(study, disclosures);
  add_mixed_hardware(study, disclosures);
  for (const std::string& note : study.notes)
    if (notes_shared_cores(note)) disclosures.push_back(note);
  return disclosures;
}

std::vector<std::string> caveats_of(const Study& study) {
  std::vector<std::string> caveats = script_caveats(study);
  add_missing_points(study, caveats);
  if (has_real_times(study)) add_disturbances(study, caveats);
  if (const std::string text = unrepeated_text(study); !text.empty() && !study.chooses)
    caveats.push_back(text);
  if (!study.chooses) add_unlike_traces(study, caveats);
  for (const std::string& note : study.notes)
    if (!notes_shared_cores(note)) caveats.push_back(note);
  return caveats;
}

}  // namespace lockstep::scaling
