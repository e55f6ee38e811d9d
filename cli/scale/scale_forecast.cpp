#include "cli/scale/scale_forecast.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <map>

#include "cli/config_file.h"
#include "cli/scale/scale_arguments.h"
#include "comm/forecast/link_text.h"

namespace lockstep::cli {

namespace {

using scaling::Mode;

/// Settings to try if communication is the bottleneck.
const std::vector<std::vector<std::string>> kAlternatives = {
    {"exchange.bucket_mib=4"},
    {"exchange.bucket_mib=100"},
    {"compress.name=bf16"},
    {"compress.name=int8"},
    {"sync.name=local_sgd", "sync.period=8"},
};

/// Continues one curve of the study.
class CurveForecast {
 public:
  CurveForecast(const ForecastRequest& request, const scaling::Curve& curve,
                const trainer::Measurements& measured)
      : request_(request),
        curve_(curve),
        scaling_(curve.mode == Mode::strong ? trainer::Scaling::strong : trainer::Scaling::weak),
        load_(trainer::load_of(load_config(*request.words, curve.settings))),
        forecaster_(load_, measured, request.overrides) {
    load_.batch = trainer::scaled_batch(measured.points.front(), *load_.config, scaling_);
  }

  /// Returns the notes on what was measured and assumed, which other curves may share.
  [[nodiscard]] std::vector<std::string> add_to(scaling::StudyForecast& outlook) const {
    std::vector<trainer::ForecastRow> rows;
    for (const int ranks : request_.ranks) {
      try {
        rows.push_back(forecaster_.forecast(load_, scaling_, ranks, {.configured = true}, true).front());
        outlook.points.push_back(predicted(rows.back()));
      } catch (const Error& error) {
        if (error.fault() != Fault::config) throw;
        outlook.notes.push_back(fmt::format("No forecast of {} scaling on {} ranks: {}.",
                                            mode_name(curve_.mode), ranks, error.what()));
      }
    }
    std::vector<std::string> notes = trainer::batch_notes(load_, rows);
    std::ranges::move(forecaster_.notes(rows), std::back_inserter(notes));
    for (const trainer::PointCheck& check : forecaster_.checks())
      outlook.checks.push_back(
          {curve_.mode, check.measured.ranks, 1e3 * check.measured.step_s, 1e3 * check.simulated.step_s});
    if (outlook.machine.empty()) outlook.machine = machine_text();
    if (!rows.empty()) add_alternatives(rows.back(), outlook);
    return notes;
  }

 private:
  [[nodiscard]] std::string machine_text() const {
    const trainer::Machine machine = forecaster_.machine(load_, scaling_);
    const std::string link = machine.across_costs.gap_s
                                 ? "measured network of " + trainer::describe_link(machine.across)
                                 : "network " + request_.link + " (assumed)";
    return fmt::format("{}, {} per node", link, scaling::ranks_text(machine.ranks_per_node));
  }

  [[nodiscard]] scaling::Predicted predicted(const trainer::ForecastRow& row) const {
    return {.mode = curve_.mode,
            .ranks = row.ranks,
            .batch = row.batch,
            .schedule = row.schedule,
            .step_ms = 1e3 * row.step_s,
            .compute_ms = 1e3 * row.compute_s,
            .even_ms = 1e3 * row.even_s,
            .speedup = row.speedup,
            .nodes = row.nodes,
            .speedup_low = row.speedup_low,
            .speedup_high = row.speedup_high,
            .unexplained_ms = 1e3 * row.unexplained_s,
            .default_link = forecaster_.uses_default_link(row)};
  }

  [[nodiscard]] double samples_per_s(const trainer::StepLoad& load, int ranks) const {
    const trainer::ForecastRow row =
        forecaster_.forecast(load, scaling_, ranks, {.configured = true}, false).front();
    return static_cast<double>(row.batch) / row.step_s;
  }

  /// Gains at `last`, the best first. Settings that conflict with the config are left out.
  void add_alternatives(const trainer::ForecastRow& last, scaling::StudyForecast& outlook) const {
    const double before = samples_per_s(load_, last.ranks);
    std::vector<scaling::Alternative> found;
    for (const std::vector<std::string>& settings : kAlternatives) try {
        std::vector<std::string> all = curve_.settings;
        all.insert(all.end(), settings.begin(), settings.end());
        trainer::StepLoad load = trainer::load_of(load_config(*request_.words, all));
        load.batch = load_.batch;
        if (load.conflicts.empty())
          found.push_back(
              {curve_.mode, scaling::settings_text(settings), samples_per_s(load, last.ranks) / before});
      } catch (const Error&) {
        continue;
      }
    trainer::StepLoad doubled = load_;
    doubled.batch *= 2;
    found.push_back(
        {curve_.mode,
         fmt::format("batch.{}={}", curve_.mode == Mode::strong ? "global" : "per_rank", doubled.batch),
         samples_per_s(doubled, last.ranks) / before});
    std::ranges::stable_sort(found, std::greater(), &scaling::Alternative::gain);
    std::ranges::move(found, std::back_inserter(outlook.alternatives));
  }

  const ForecastRequest& request_;
  const scaling::Curve& curve_;
  trainer::Scaling scaling_;
  trainer::StepLoad load_;
  trainer::Forecaster forecaster_;
};

/// A note that all modes share appears once. The others start with their mode.
void add_mode_notes(const std::map<Mode, std::vector<std::string>>& by_mode,
                    std::vector<std::string>& notes) {
  for (const auto& [mode, own] : by_mode)
    for (const std::string& note : own) {
      const auto has_it = [&](const auto& each) { return std::ranges::count(each.second, note) > 0; };
      if (!std::ranges::all_of(by_mode, has_it))
        notes.push_back(fmt::format("({} scaling) {}", mode_name(mode), note));
      else if (mode == by_mode.begin()->first)
        notes.push_back(note);
    }
}

}  // namespace

void add_forecast_options(cxxopts::Options& options) {
  options.add_options()  //
      ("forecast", "also extrapolate the measurements to these rank counts, e.g. 64,1024",
       cxxopts::value<std::string>()->default_value(""))  //
      ("link",
       "forecast only: inter-node bandwidth and latency, per node (default: as measured; 100Gbit,2us if the "
       "study has one node)",
       cxxopts::value<std::string>())  //
      ("ranks-per-node",
       "ranks per node, which share its network link: with --nodes for the launches, and for the forecast "
       "(default: as in the study)",
       cxxopts::value<int>()->default_value("1"));
}

ForecastRequest parse_forecast_request(const cxxopts::ParseResult& words) {
  ForecastRequest request{.link = trainer::kAssumedLink, .words = &words};
  const std::string ranks = words["forecast"].as<std::string>();
  if (ranks.empty()) return request;
  request.ranks = parse_rank_counts("--forecast", ranks, 100'000);
  if (words.count("link") > 0) {
    request.link = words["link"].as<std::string>();
    request.overrides.across = comm::parse_link(request.link);
  }
  if (words.count("ranks-per-node") > 0) request.overrides.ranks_per_node = words["ranks-per-node"].as<int>();
  if (request.overrides.ranks_per_node.value_or(1) > 0) return request;
  throw Error(Fault::config, "--ranks-per-node must be at least 1",
              "omit it to use the ranks per node of the study");
}

void check_forecast(const ForecastRequest& request, const Config& config) try {
  if (!request.ranks.empty()) static_cast<void>(trainer::load_of(config));
} catch (const Error& error) {
  if (error.fault() != Fault::data)
    throw;  // data may yet be generated; otherwise the first launch reports it
}

scaling::StudyForecast outlook_of(const ForecastRequest& request, const scaling::Study& study,
                                  const std::string& folder) {
  scaling::StudyForecast outlook;
  if (request.ranks.empty()) return outlook;
  const trainer::Calibration calibration = trainer::read_calibration(folder);
  std::map<Mode, std::vector<std::string>> notes;
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    const auto curve = std::ranges::find(study.curves, mode, &scaling::Curve::mode);
    if (curve == study.curves.end()) continue;
    const trainer::Measurements measured = trainer::study_measurements(study, *curve, calibration);
    if (measured.points.empty()) continue;
    if (outlook.machine.empty() && !curve->settings.empty())
      outlook.notes.push_back("The forecast uses the first configuration of the sweep, " +
                              scaling::settings_text(curve->settings) + ".");
    notes[mode] = CurveForecast(request, *curve, measured).add_to(outlook);
  }
  add_mode_notes(notes, outlook.notes);
  return outlook;
}

}  // namespace lockstep::cli
