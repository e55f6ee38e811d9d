#include "analysis/scaling/launch/forecast.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <map>

#include "analysis/forecast/script_load.h"

namespace lockstep::scaling {

namespace {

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
  CurveForecast(const ForecastRequest& request, const Study& study, const Curve& curve,
                const forecast::Measurements& measured)
      : request_(request),
        study_(study),
        curve_(curve),
        load_(load_with(curve.settings)),
        forecaster_(load_, measured, request.overrides) {
    load_.batch = forecast::scaled_batch(measured.points.front(), *load_.config, curve_.mode);
  }

  /// Returns the notes on what was measured and assumed, which other curves may share.
  [[nodiscard]] std::vector<std::string> add_to(StudyForecast& outlook, bool is_first) const {
    std::vector<forecast::ForecastRow> rows;
    for (const int ranks : request_.ranks) {
      try {
        rows.push_back(forecaster_.forecast(load_, curve_.mode, ranks, {.configured = true}, true).front());
        outlook.points.push_back(predicted(rows.back()));
      } catch (const Error& error) {
        if (error.fault() != Fault::config) throw;
        outlook.notes.push_back(fmt::format("No forecast of {} scaling on {} ranks{}: {}.",
                                            mode_name(curve_.mode), ranks,
                                            settings_text(curve_.settings, " with "), error.what()));
      }
    }
    std::vector<std::string> notes = forecast::batch_notes(load_, rows);
    if (study_.script) notes.push_back("The script is simulated " + load_.note + ".");
    std::ranges::move(forecaster_.notes(rows), std::back_inserter(notes));
    for (const forecast::PointCheck& check : forecaster_.checks())
      outlook.checks.push_back({curve_.mode, check.measured.ranks, 1e3 * check.measured.step_s,
                                1e3 * check.simulated.step_s, settings_text(curve_.settings)});
    if (outlook.machine.empty()) outlook.machine = machine_text();
    if (!rows.empty() && is_first) add_alternatives(rows.back(), outlook);
    return notes;
  }

 private:
  [[nodiscard]] forecast::StepLoad load_with(const std::vector<std::string>& settings) const {
    return study_.script ? forecast::script_load(study_, forecast::script_config(study_, settings))
                         : forecast::load_of(request_.config_with(settings));
  }

  [[nodiscard]] std::string machine_text() const {
    const forecast::Machine machine = forecaster_.machine(load_, curve_.mode);
    const std::string link = machine.across_costs.gap_s
                                 ? "measured network of " + forecast::describe_link(machine.across)
                             : !request_.overrides.across && !simulated_link_of(study_, curve_).empty()
                                 ? "the simulated network"
                                 : "network " + request_.link + " (assumed)";
    return fmt::format("{}, {} per node", link, ranks_text(machine.ranks_per_node));
  }

  [[nodiscard]] Predicted predicted(const forecast::ForecastRow& row) const {
    return {.mode = curve_.mode,
            .ranks = row.ranks,
            .batch = row.batch,
            .schedule = row.schedule + (row.level.empty() ? "" : ", " + row.level),
            .step_ms = 1e3 * row.step_s,
            .compute_ms = 1e3 * row.compute_s,
            .even_ms = 1e3 * row.even_s,
            .speedup = row.speedup,
            .nodes = row.nodes,
            .speedup_low = row.speedup_low,
            .speedup_high = row.speedup_high,
            .unexplained_ms = 1e3 * row.unexplained_s,
            .default_link = forecaster_.uses_default_link(row),
            .settings = settings_text(curve_.settings)};
  }

  [[nodiscard]] double samples_per_s(const forecast::StepLoad& load, int ranks) const {
    const forecast::ForecastRow row =
        forecaster_.forecast(load, curve_.mode, ranks, {.configured = true}, false).front();
    return static_cast<double>(row.batch) / row.step_s;
  }

  /// Gains at `last`, the best first. Settings that conflict with the config are left out.
  void add_alternatives(const forecast::ForecastRow& last, StudyForecast& outlook) const {
    const double before = samples_per_s(load_, last.ranks);
    std::vector<Alternative> found;
    for (const std::vector<std::string>& settings : kAlternatives) try {
        if (study_.script && !settings.front().starts_with("compress.")) continue;
        std::vector<std::string> all = curve_.settings;
        all.insert(all.end(), settings.begin(), settings.end());
        forecast::StepLoad load = load_with(all);
        load.batch = load_.batch;
        if (load.conflicts.empty())
          found.push_back({curve_.mode, settings_text(settings), samples_per_s(load, last.ranks) / before});
      } catch (const Error&) {
        continue;
      }
    forecast::StepLoad doubled = load_;
    doubled.batch *= 2;
    found.push_back(
        {curve_.mode,
         fmt::format("batch.{}={}", curve_.mode == Mode::strong ? "global" : "per_rank", doubled.batch),
         samples_per_s(doubled, last.ranks) / before});
    std::ranges::stable_sort(found, std::greater(), &Alternative::gain);
    std::ranges::move(found, std::back_inserter(outlook.alternatives));
  }

  const ForecastRequest& request_;
  const Study& study_;
  const Curve& curve_;
  forecast::StepLoad load_;
  forecast::Forecaster forecaster_;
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

void check_forecast(const ForecastRequest& request, const Config& config) try {
  if (!request.ranks.empty()) static_cast<void>(forecast::load_of(config));
} catch (const Error& error) {
  if (error.fault() != Fault::data)
    throw;  // data may yet be generated; otherwise the first launch reports it
}

StudyForecast outlook_of(const ForecastRequest& request, const Study& study, const std::string& folder) {
  StudyForecast outlook;
  if (request.ranks.empty()) return outlook;
  const forecast::Calibration calibration = forecast::read_calibration(folder);
  std::map<Mode, std::vector<std::string>> notes;
  for (const Curve& curve : study.curves) {
    const forecast::Measurements measured = forecast::study_measurements(study, curve, calibration);
    if (measured.points.empty()) continue;
    const bool is_first = !notes.contains(curve.mode);
    try {
      // The other variants share the assumptions of the first, and have their errors in a table.
      notes.emplace(curve.mode, CurveForecast(request, study, curve, measured).add_to(outlook, is_first));
    } catch (const Error& error) {
      if (is_first || error.fault() != Fault::config) throw;
      outlook.notes.push_back(settings_text(curve.settings, "No forecast with ") + ": " + error.what() + ".");
    }
  }
  add_mode_notes(notes, outlook.notes);
  return outlook;
}

}  // namespace lockstep::scaling
