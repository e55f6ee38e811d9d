// lockstep scale CONFIG --ranks 1,2,4 [--mode strong|weak|both] [--sweep KEY=VALUE,...] [--forecast 64,1024]
// lockstep scale CONFIG --nodes 1,2,4 [OPTIONS OF LOCKSTEP SLURM] [--submit]
// lockstep scale CONFIG --ranks 4 --choose
// lockstep scale [OPTIONS] -- train.py [ARGUMENT...]
//
// Trains for some steps on each number of ranks, several times in turn, and reports how that scales.
#include <algorithm>
#include <filesystem>
#include <optional>

#include "analysis/scaling/launch/folder.h"
#include "cli/command.h"
#include "cli/config_file.h"
#include "cli/installation.h"
#include "cli/ranks/ranks_option.h"
#include "cli/recipe.h"
#include "cli/scale/scale_arguments.h"
#include "cli/scale/scale_choice.h"
#include "cli/scale/scale_nodes.h"
#include "cli/scale/scale_script.h"
#include "cli/version.h"
#include "comm/compress/patterns/pattern.h"
#include "slurm/submission/submission.h"
#include "trainer/metric/target.h"
#include "trainer/recipe/recipe.h"
#include "trainer/setup/compression.h"
#include "trainer/setup/effective_settings.h"
#include "trainer/setup/synchronisation.h"

namespace lockstep::cli {

namespace {

namespace fs = std::filesystem;
using scaling::Point;
using scaling::Study;

std::vector<std::string> timing_of(const cxxopts::ParseResult& words) {
  return scaling::timing_settings(load_config(words), steps_of(words));
}

/// Removes the incompatible combinations of a sweep. Returns a note for each, and for each compressor that
/// cannot follow the named algorithm. Throws if none is left, or if a swept setting has no effect.
std::vector<std::string> leave_out_impossible(const cxxopts::ParseResult& words, scaling::Wanted& wanted) {
  std::vector<std::string> notes;
  std::vector<std::vector<std::string>> possible;
  std::vector<Config> variants;
  std::optional<Error> refusal;
  for (const std::vector<std::string>& settings : wanted.settings) {
    std::vector<std::string> timed = timing_of(words);
    timed.insert(timed.end(), settings.begin(), settings.end());
    const Config config = load_config(words, timed);
    try {
      if (wanted.ranks.back() > 1)
        trainer::require_plan(config, {});
      else
        trainer::require_none(trainer::momentum_conflicts(config, trainer::sync_options(config, 1)));
      possible.push_back(settings);
      if (wanted.ranks.back() == 1) continue;
      // The trainings to a target do not have the overrides of the timed launches.
      const Config untimed = load_config(words, settings);
      const bool has_target = !untimed.untracked().section("train").texts("until").empty();
      if (has_target) static_cast<void>(trainer::plan_run(untimed, {}));
      variants.push_back(has_target ? untimed : config);
      for (const std::string& note : comm::other_pattern_notes(trainer::exchange_options(config).compression))
        notes.push_back(scaling::settings_text(settings, "With ") + (settings.empty() ? "" : ": ") + note +
                        ".");
    } catch (const Error& error) {
      if (words.count("choose") > 0 && &settings == &wanted.settings.front()) throw;  // the baseline
      refusal = error;
      notes.push_back("Skipped " + scaling::settings_text(settings) + ": " + error.what() + ".");
    }
  }
  if (possible.empty() && refusal) throw Error(*refusal);
  if (!possible.empty() && words.count("choose") == 0) trainer::require_effect(variants, possible.front());
  wanted.settings = std::move(possible);
  return notes;
}

Study planned(const ScaleRequest& request, const Config& config) {
  scaling::Wanted wanted = wanted_of(request.words, config);
  plan_choice(request, config, wanted);
  const std::vector<std::string> left_out = leave_out_impossible(request.words, wanted);
  Study study = scaling::plan_study(wanted);
  study.notes = left_out;
  return study;
}

void describe_launcher(const ScaleRequest& request, Study& study) {
  study.launcher = launcher_text(request.words);
  if (request.jobs.ranks_per_node > 0)
    study.launcher += ", " + scaling::ranks_text(request.jobs.ranks_per_node) + " per node";
  study.separate_jobs = request.words.count("only-nodes") > 0;
}

/// Records how each point synchronises, and refuses points that training would refuse.
void resolve_points(Study& study, const cxxopts::ParseResult& words, const std::vector<std::string>& timing,
                    const Config& config) {
  const int most_steps = words.count("steps") > 0 ? steps_of(words) : scaling::kMostAutomaticSteps;
  const auto config_with = [&](const std::vector<std::string>& overrides) {
    std::vector<std::string> settings = timing;
    settings.insert(settings.end(), overrides.begin(), overrides.end());
    return load_config(words, settings);
  };
  for (Point& point : study.points) {
    const Config own = config_with(scaling::training_settings(point));
    const trainer::RunPlan plan = trainer::require_plan(own, {.ranks = point.ranks});
    if (point.ranks > 1) scaling::check_period(own, plan.sync.interval(), most_steps);
    point.sync = {plan.sync.name, own.part_name("compress"), plan.sync.interval()};
    point.compressor_hash = compressor_hash(own);
    if (point.sync.compressor == "none" && !own.section("compress").texts("rules").empty())
      point.sync.compressor = "by compress.rules";
    trainer::require_plan(config_with(scaling::point_settings(config, point)), {.ranks = point.ranks});
  }
}

/// The points of the study and its description, without measurements.
Study described(const ScaleRequest& request, const Config& config, const Config& training) {
  const cxxopts::ParseResult& words = request.words;
  Study study = planned(request, config);
  describe_launcher(request, study);
  study.recipe = words.count("study-name") > 0 ? words["study-name"].as<std::string>()
                                               : fs::path(words["config"].as<std::string>()).stem().string();
  study.config = config.resolved();
  study.training = training.resolved();
  study.target = trainer::Target(training).text();
  describe_choice(words, study);
  return study;
}

scaling::Rounds rounds_for(const ScaleRequest& request, const Study& study,
                           const std::vector<std::string>& timing) {
  const cxxopts::ParseResult& words = request.words;
  scaling::Rounds rounds = rounds_of(words, study.recipe);
  place_on_nodes(request, rounds);
  rounds.launcher.varies_ranks =
      std::ranges::count(study.points, study.points.front().ranks, &Point::ranks) < std::ssize(study.points);
  rounds.training_arguments =
      scaling::with_settings({"train", find_recipe(path_word(words, "config")).file}, overrides_of(words));
  rounds.arguments = scaling::with_settings(rounds.training_arguments, timing);
  limit_trainings(words, study, rounds);
  return rounds;
}

scaling::StudyJobs with_code(scaling::StudyJobs study) {
  study.request_for = [plain = study.request_for, code = slurm::submitted_code()](int nodes) {
    slurm::SlurmRequest request = plain(nodes);
    request.job.code = code;
    return request;
  };
  return study;
}

/// Submits the jobs of the study, or measures it here.
int carry_out(const ScaleRequest& request, scaling::Rounds rounds, const scaling::ForecastRequest& forecast,
              const SignalWatch& signals, Study& study) {
  const std::optional<double> min_efficiency = min_efficiency_of(request.words);
  if (request.as_jobs && rounds.minutes > 0) {
    if (const std::optional<int> code = submit_study(with_code(request.jobs), rounds, signals, study))
      return *code;
    rounds.minutes = 0;
  }
  const auto claim = scaling::claim_study_folder(rounds.folder, rounds.only_ranks > 0);
  merge_stored_study(rounds.folder, false, study);
  study.min_efficiency = min_efficiency.value_or(study.min_efficiency);
  study.add_facts({"build: " + version_line()});
  save_study(study, rounds.folder);
  return run_study(rounds, forecast, signals, study);
}

int scale_script(const ScaleRequest& request, const SignalWatch& signals) {
  Study study = plan_script_study(request);
  describe_launcher(request, study);
  scaling::Rounds rounds = rounds_of(request.words, study.recipe);
  place_on_nodes(request, rounds);
  limit_trainings(request.words, study, rounds);
  launch_script(study, rounds);
  const scaling::ForecastRequest forecast = parse_forecast_request(request.words);
  if (!forecast.ranks.empty() && !study.points.front().batch_is_known)
    throw Error(Fault::config, "--forecast needs the script's batch size",
                "state it with --set batch.per_rank=N or batch.global=N");
  return carry_out(request, rounds, forecast, signals, study);
}

int run_scale(Context& context) {
  reject_outer_launcher("`lockstep scale`",
                        "omit srun or mpirun, and pass the rank counts with -n, as in -n 1,2,4");
  if (!context.works_alone()) return 0;
  static const SignalWatch& signals = *new SignalWatch;
  const std::optional<ScaleRequest> request = read_scale_request(context);
  if (!request) return 0;
  refuse_foreign_options(*request);
  if (!request->script.empty()) return scale_script(*request, signals);
  const cxxopts::ParseResult& words = request->words;
  const std::vector<std::string> timing = timing_of(words);
  const Config config = load_config(words, timing), training = load_config(words);
  Study study = described(*request, config, training);
  if (words["minutes"].as<double>() > 0) resolve_points(study, words, timing, config);
  const scaling::ForecastRequest forecast = parse_forecast_request(words);
  if (!forecast.ranks.empty())
    load_python_model(context, config);
  else if (request->as_jobs)
    load_python_model(context, config, {trainer::ModelUse::Purpose::check});
  signals.renew();
  check_forecast(forecast, load_config(words, study.curves.front().settings));
  scaling::Rounds rounds = rounds_for(*request, study, timing);
  rounds.config = &config;
  check_trainings(rounds, training, study);
  return carry_out(*request, rounds, forecast, signals, study);
}

}  // namespace

const Command kScale{"scale", "measure strong and weak scaling and find the bottlenecks", run_scale};

}  // namespace lockstep::cli
