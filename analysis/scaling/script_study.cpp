#include "analysis/scaling/script_study.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <array>
#include <set>
#include <tuple>

#include "analysis/scaling/analysis.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/run_times.h"

namespace lockstep::scaling {

namespace {

/// Inputs may vary from step to step, as padded sequences do, so their ranges must differ by this factor.
constexpr double kInputTolerance = 1.1;

/// The input per rank and step of a point, relative to the reference of its curve.
struct InputRatio {
  const Point *reference = nullptr, *point = nullptr;
  double low = 0, high = 0;

  [[nodiscard]] double if_strong() const { return static_cast<double>(reference->ranks) / point->ranks; }
  [[nodiscard]] double assumed() const {
    return if_strong() * static_cast<double>(point->batch) / static_cast<double>(reference->batch);
  }
  [[nodiscard]] bool allows(double ratio) const {
    return ratio * kInputTolerance >= low && ratio <= high * kInputTolerance;
  }
};

std::vector<InputRatio> input_ratios(const Study& study) {
  std::vector<InputRatio> ratios;
  for (const Curve& curve : study.curves) {
    const Point* reference = nullptr;
    for (const std::size_t at : curve.points) {
      const Point& point = study.points[at];
      if (!(point.script.fewest_inputs > 0)) continue;
      if (reference == nullptr)
        reference = &point;
      else
        ratios.push_back({reference, &point, point.script.fewest_inputs / reference->script.most_inputs,
                          point.script.most_inputs / reference->script.fewest_inputs});
    }
  }
  return ratios;
}

std::string input_contradiction(const InputRatio& ratio, bool passes_batch) {
  const char* const remedy = passes_batch      ? "Check the use of {batch} and {global_batch}."
                             : ratio.allows(1) ? "Use --mode weak."
                             : ratio.allows(ratio.if_strong()) ? "Use --mode strong."
                                                               : "Pass the batch size with {batch}.";
  return fmt::format(
      "The speed-ups are invalid: on {}, a rank's input per step was {:.2g} times that on {}, not {:.2g} "
      "times as assumed. {}",
      ranks_text(ratio.point->ranks), (ratio.low + ratio.high) / 2, ranks_text(ratio.reference->ranks),
      ratio.assumed(), remedy);
}

std::string batch_assumption(const Study& study, const ScriptStudy& script) {
  const std::vector<InputRatio> ratios = input_ratios(study);
  const auto agrees = [](const InputRatio& ratio) { return ratio.allows(ratio.assumed()); };
  const bool strong = study.curves.front().mode == Mode::strong;
  std::string text = "The speed-ups assume that ";
  if (script.passes_batch)
    text +=
        "each optimizer step uses the batch size that the script was given, without gradient accumulation.";
  else if (strong)
    text += "the script divides a fixed global batch among its ranks.";
  else
    text += "the script keeps its batch size per rank.";
  if (ratios.empty() && !script.passes_batch)
    return text + (strong ? " If it keeps its batch size per rank, use --mode weak."
                          : " If it divides a fixed global batch among its ranks, use --mode strong.");
  if (!ratios.empty() && std::ranges::all_of(ratios, agrees))
    text += " The ratios of the measured input sizes agree.";
  return text;
}

/// The median hides work that few steps do. That is intended for evaluation, but not for a slow data loader.
std::string uneven_steps(const Study& study) {
  constexpr double kNotable = 1.25;
  const std::vector<Row> rows = rows_of(study);
  const auto excess = [](const Row& row) { return row.mean_ms / row.step_ms.value; };
  const auto worst = std::ranges::max_element(rows, {}, excess);
  if (worst == rows.end() || !(excess(*worst) > kNotable)) return "";
  return fmt::format(
      "On {}, the mean step time is {:.1f} times the median. Speed-ups use the median, so they exclude "
      "occasional work such as evaluation, checkpoints and waits for data.",
      ranks_text(worst->point->ranks), excess(*worst));
}

}  // namespace

std::size_t find_placeholder(const std::string& word, const std::string& name, std::size_t from) {
  const std::string placeholder = "{" + name + "}";
  std::size_t at = word.find(placeholder, from);
  while (at != std::string::npos && at > 0 && word[at - 1] == '$') at = word.find(placeholder, at + 1);
  return at;
}

bool has_placeholder(const std::vector<std::string>& command, const std::string& name) {
  return std::ranges::any_of(
      command, [&](const std::string& word) { return find_placeholder(word, name) != std::string::npos; });
}

bool is_argument(const std::vector<std::string>& command, const std::string& setting) {
  const std::string key = setting.substr(0, setting.find('='));
  return key.find('.') == std::string::npos && has_placeholder(command, key);
}

std::vector<std::string> without_arguments(const std::vector<std::string>& command,
                                           std::vector<std::string> settings) {
  std::erase_if(settings, [&](const std::string& each) { return is_argument(command, each); });
  return settings;
}

void infer_scaling_mode(Study& study) {
  if (!study.script || study.script->mode_is_given) return;
  const std::vector<InputRatio> ratios = input_ratios(study);
  if (std::ranges::all_of(ratios, [](const InputRatio& each) { return each.allows(1); }) ||
      !std::ranges::all_of(ratios, [](const InputRatio& each) { return each.allows(each.if_strong()); }))
    return;
  for (Curve& curve : study.curves) curve.mode = Mode::strong;
  for (Point& point : study.points) point.batch = 1;
}

void adopt_assumed_batches(const Study& study, Study& before) {
  if (!study.script || study.script->passes_batch) return;
  const Curve& curve = study.curves.front();
  const Point& reference = study.points[curve.points.front()];
  for (Point& point : before.points) {
    point.batch =
        curve.mode == Mode::strong ? reference.batch : reference.batch / reference.ranks * point.ranks;
    point.batch_is_known = reference.batch_is_known;
  }
}

std::string script_difference(const Study& before, const Study& now) {
  if (!before.script || !now.script) return before.script ? "it measured a script" : "it measured a config";
  const ScriptStudy &old = *before.script, &script = *now.script;
  const auto joined = [](const auto& words) { return fmt::format("{}", fmt::join(words, " ")); };
  const std::array properties{std::tuple{"its command was", joined(old.command), joined(script.command)},
                              std::tuple{"its settings were", joined(old.settings), joined(script.settings)},
                              std::tuple{"--python was", old.python, script.python},
                              std::tuple{"--cpu-backend was", old.cpu_backend, script.cpu_backend}};
  for (const auto& [name, was, is] : properties)
    if (was != is) return fmt::format("{} '{}', not '{}'", name, was, is);
  if (old.threads > 0 && script.threads > 0 && old.threads != script.threads)
    return fmt::format("OMP_NUM_THREADS was {}, not {}", old.threads, script.threads);
  return old.file_hash == script.file_hash ? "" : "'" + script.command.front() + "' has been edited since";
}

std::vector<std::string> script_disclosures(const Study& study) {
  std::vector<std::string> disclosures;
  if (!study.script) return disclosures;
  std::set<int> alone;
  for (const std::size_t at : wanted_points(study))
    if (study.points[at].script.alone) alone.insert(study.points[at].ranks);
  if (!alone.empty())
    disclosures.push_back(fmt::format(
        "This is not data-parallel training: on {} ranks, each rank trained alone, without communication.",
        fmt::join(alone, ", ")));
  const std::vector<InputRatio> ratios = input_ratios(study);
  const auto wrong =
      std::ranges::find_if(ratios, [](const auto& each) { return !each.allows(each.assumed()); });
  if (wrong != ratios.end()) disclosures.push_back(input_contradiction(*wrong, study.script->passes_batch));
  return disclosures;
}

std::vector<std::string> script_caveats(const Study& study) {
  if (!study.script || study.curves.empty()) return {};
  std::vector<std::string> caveats;
  if (!study.chooses) caveats = {batch_assumption(study, *study.script), uneven_steps(study)};
  if (!study.chooses && !study.points.front().batch_is_known)
    caveats.emplace_back(
        "Numbers of samples are not given, because --set batch.per_rank=N or batch.global=N is missing.");
  if (study.metric == kTrainingLoss)
    caveats.emplace_back(
        "The loss is the training loss, averaged over the ranks and the last tenth of the steps so far. It "
        "can hide a gap in validation: to compare that instead, call lockstep.log_validation() in the "
        "script.");
  std::erase(caveats, "");
  return caveats;
}

}  // namespace lockstep::scaling
