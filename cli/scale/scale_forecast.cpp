#include "cli/scale/scale_forecast.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <cmath>

#include "cli/config_file.h"
#include "cli/scale/scale_arguments.h"
#include "comm/forecast/link_text.h"
#include "tools/scaling/analysis.h"

namespace lockstep::programs {

namespace {

using scaling::Mode;
using scaling::Row;

/// Settings that are worth a try where communication limits; a recipe that has one already gains nothing.
const std::vector<std::vector<std::string>> kAlternatives = {
    {"exchange.bucket_mib=4"},
    {"exchange.bucket_mib=100"},
    {"compress.name=bf16"},
    {"compress.name=int8"},
    {"sync.name=local_sgd", "sync.period=8"},
};

/// The work of the average rank at the reference, which waits for no other rank. In ms a step.
double work_ms(const Row& first) {
  if (!(first.traced_ms > 0)) return first.step_ms.value;
  const scaling::Waits& waits = first.waits;
  const double others = waits.communication + waits.uneven_samples + waits.uneven_work;
  return first.step_ms.value * (1 - others / first.traced_ms);
}

/// How much the work of ranks varies, as a part of it, by how late the last one came in the study.
double jitter_of(const std::vector<Row>& rows) {
  double jitter = 0;
  for (const Row& row : rows)
    if (row.point->ranks > 1 && row.traced_ms > 0)
      jitter = std::max(jitter, row.waits.uneven_work / trainer::expected_maximum(row.point->ranks) /
                                    (row.traced_ms - row.waits.all()));
  return std::max(0.0, jitter);
}

/// For strong scaling the machine's work is that of all ranks together.
trainer::Machine machine_for(const ForecastRequest& request, const std::vector<Row>& rows, const Row& first) {
  trainer::Machine machine = request.machine;
  machine.jitter = jitter_of(rows);
  const bool strong = first.curve->mode == Mode::strong;
  machine.scaling = strong ? trainer::Scaling::strong : trainer::Scaling::weak;
  machine.compute_s = 1e-3 * work_ms(first) * (strong ? first.point->ranks : 1);
  return machine;
}

scaling::Predicted predicted(const trainer::Machine& machine, const trainer::ForecastRow& row,
                             const Row& first) {
  const bool strong = first.curve->mode == Mode::strong;
  const std::int64_t own = first.point->batch / first.point->ranks;
  return {.mode = first.curve->mode,
          .ranks = row.ranks,
          .batch = strong ? first.point->batch : own * row.ranks,
          .schedule = row.schedule,
          .step_ms = 1e3 * row.step_s,
          .compute_ms = 1e3 * row.compute_s,
          .even_ms = 1e3 * machine.compute_s / (strong ? row.ranks : 1),
          .speedup = row.speedup};
}

scaling::Alternative twice_the_batch(trainer::Machine machine, const scaling::Predicted& last,
                                     const trainer::StepLoad& load) {
  machine.compute_s *= 2;
  const double step_ms = 1e3 * trainer::forecast(load, machine, last.ranks).front().step_s;
  const std::string setting = last.mode == Mode::strong
                                  ? fmt::format("batch.global={}", 2 * last.batch)
                                  : fmt::format("batch.per_rank={}", 2 * last.batch / last.ranks);
  return {last.mode, setting, 2 * last.step_ms / step_ms};
}

/// Gains at `last`, the best first. What the recipe does not allow is left out.
void add_alternatives(const trainer::Machine& machine, const scaling::Predicted& last,
                      const std::vector<std::string>& recipe, const cxxopts::ParseResult& words,
                      scaling::StudyForecast& outlook) {
  std::vector<scaling::Alternative> found;
  for (const std::vector<std::string>& settings : kAlternatives) try {
      std::vector<std::string> all = recipe;
      all.insert(all.end(), settings.begin(), settings.end());
      const trainer::StepLoad load = trainer::load_of(load_config(words, all));
      if (!load.conflicts.empty()) continue;
      const double step_ms = 1e3 * trainer::forecast(load, machine, last.ranks).front().step_s;
      found.push_back({last.mode, scaling::settings_text(settings), last.step_ms / step_ms});
    } catch (const Error&) {
      continue;
    }
  found.push_back(twice_the_batch(machine, last, trainer::load_of(load_config(words, recipe))));
  std::ranges::stable_sort(found, std::greater(), &scaling::Alternative::gain);
  std::ranges::move(found, std::back_inserter(outlook.alternatives));
}

/// Of the recipe whose step a machine of machine_for() computes alone.
std::vector<std::string> settings_alone(const Row& first) {
  const scaling::Point& point = *first.point;
  const std::int64_t batch = first.curve->mode == Mode::strong ? point.batch : point.batch / point.ranks;
  std::vector<std::string> settings = first.curve->settings;
  settings.insert(settings.end(), {"batch.per_rank=0", fmt::format("batch.global={}", batch)});
  return settings;
}

/// One curve of the study goes on.
void add_curve(const ForecastRequest& request, const cxxopts::ParseResult& words,
               const std::vector<Row>& rows, const Row& first, scaling::StudyForecast& outlook) {
  const trainer::Machine machine = machine_for(request, rows, first);
  const std::vector<std::string> settings = settings_alone(first);
  const trainer::StepLoad load = trainer::load_of(load_config(words, settings));
  const std::size_t before = outlook.points.size();
  for (const int ranks : request.ranks) {
    if (first.curve->mode == Mode::strong && first.point->batch % ranks != 0) {
      outlook.notes.push_back(
          fmt::format("No forecast of strong scaling on {} ranks: the global batch size {} is not divisible "
                      "by the rank count.",
                      ranks, first.point->batch));
      continue;
    }
    outlook.points.push_back(predicted(machine, trainer::forecast(load, machine, ranks).front(), first));
  }
  if (outlook.points.size() > before)
    add_alternatives(machine, outlook.points.back(), settings, words, outlook);
}

}  // namespace

void add_forecast_options(cxxopts::Options& options) {
  options.add_options()  //
      ("forecast", "also extrapolate the measurements to these rank counts, e.g. 64,1024",
       cxxopts::value<std::string>()->default_value(""))  //
      ("link", "forecast only: inter-node bandwidth and latency, per node",
       cxxopts::value<std::string>()->default_value("100Gbit,2us"))  //
      ("ranks-per-node", "forecast only: ranks per node, which share its network link",
       cxxopts::value<int>()->default_value("1"));
}

ForecastRequest parse_forecast_request(const cxxopts::ParseResult& words) {
  ForecastRequest request{.link = words["link"].as<std::string>(), .words = &words};
  const std::string ranks = words["forecast"].as<std::string>();
  if (ranks.empty()) return request;
  request.ranks = parse_rank_counts("--forecast", ranks, 100'000);
  request.machine.across = comm::parse_link(request.link);
  request.machine.inside = comm::parse_link("100GB,2us");
  request.machine.ranks_per_node = words["ranks-per-node"].as<int>();
  if (request.machine.ranks_per_node > 0) return request;
  throw Error(Fault::config, "--ranks-per-node must be at least 1", "omit it to use the default of 1");
}

void check_forecast(const ForecastRequest& request, const Config& config) {
  if (!request.ranks.empty()) static_cast<void>(trainer::load_of(config));
}

scaling::StudyForecast outlook_of(const ForecastRequest& request, const scaling::Study& study,
                                  const std::string& /*folder*/) {
  scaling::StudyForecast outlook;
  if (request.ranks.empty()) return outlook;
  const std::vector<Row> rows = scaling::rows_of(study);
  outlook.machine = fmt::format("network {}, {} per node", request.link,
                                scaling::ranks_text(request.machine.ranks_per_node));
  if (const double jitter = jitter_of(rows); jitter > 0)
    outlook.machine += fmt::format(", measured compute jitter of {:.1f} % across ranks", 100 * jitter);
  if (const std::string settings = scaling::settings_text(study.curves.front().settings); !settings.empty())
    outlook.notes.push_back("The forecast uses the first configuration of the sweep, " + settings + ".");
  for (const Mode mode : {Mode::strong, Mode::weak}) {
    const auto first =
        std::ranges::find_if(rows, [&](const Row& row) { return row.reference && row.curve->mode == mode; });
    if (first != rows.end()) add_curve(request, *request.words, rows, *first, outlook);
  }
  return outlook;
}

}  // namespace lockstep::programs
