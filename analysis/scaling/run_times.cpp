#include "analysis/scaling/run_times.h"

#include <algorithm>
#include <cmath>
#include <cstdlib>
#include <fstream>
#include <numeric>

#include "analysis/report/statistics.h"
#include "analysis/report/stored_run.h"
#include "analysis/scaling/plan.h"
#include "analysis/scaling/traffic.h"
#include "core/error.h"
#include "core/system/input_file.h"
#include "trainer/metric/criterion.h"

namespace lockstep::scaling {

namespace {

using Json = nlohmann::ordered_json;

std::vector<Span> traced_spans(const std::string& file) {
  const Json trace = trainer::read_json_file(file);
  std::vector<Span> spans;
  if (!trace.is_object()) return spans;
  for (const Json& event : trace.value("traceEvents", Json::array())) {
    if (event.value("ph", "") != "X") continue;
    const double begin = event.value("ts", 0.0) / 1e3;
    spans.push_back({.track = event.value("cat", ""),
                     .name = event.value("name", ""),
                     .step = event.at("args").value("step", std::int64_t{0}),
                     .begin = begin,
                     .end = begin + event.value("dur", 0.0) / 1e3});
  }
  return spans;
}

/// For each step whether ranks exchanged in it. Older logs have no bytes for `library`, or do not record
/// in which steps ranks agreed.
std::vector<bool> exchanges_in(std::span<const RunEvent> steps) {
  const bool told = std::ranges::find(steps, false, &RunEvent::agreed) != steps.end();
  std::vector<bool> exchanges;
  for (const RunEvent& step : steps)
    exchanges.push_back(told ? step.agreed : step.wire_bytes > 0 || step.bytes_pending);
  return exchanges;
}

/// Mean step of each whole period: from behind one exchange to the end of the next.
std::vector<double> period_means(std::span<const double> times, const std::vector<bool>& exchanges) {
  std::vector<double> means;
  double sum = 0;
  int count = -1;  // steps since an exchange; none was seen yet
  for (std::size_t step = 0; step < times.size(); ++step) {
    if (count >= 0) sum += times[step], ++count;
    if (!exchanges[step]) continue;
    if (count > 0) means.push_back(sum / count);
    sum = 0, count = 0;
  }
  return means;
}

/// Returns the finite values of each metric of the evaluations, in the order of their first appearance.
std::vector<TrainingCurve> curves_in(const std::string& directory, bool from_first_step) {
  std::vector<TrainingCurve> curves;
  double first_step_s = 0;
  trainer::read_events(directory, [&](const RunEvent& line) {
    if (from_first_step && line.event == "step" && line.step == 1) first_step_s = line.elapsed_s;
    for (const auto& [name, value] : line.eval) {
      if (!std::isfinite(line.elapsed_s) || (from_first_step && line.step <= 1)) continue;
      if (std::ranges::count(curves, name, &TrainingCurve::metric) == 0) curves.push_back({name, {}});
      TrainingCurve& curve = *std::ranges::find(curves, name, &TrainingCurve::metric);
      curve.diverged = !std::isfinite(value);
      if (!curve.diverged) curve.values.push_back({line.elapsed_s, value, line.step});
    }
  });
  for (TrainingCurve& curve : curves)
    for (TimedValue& each : curve.values) each.seconds -= first_step_s;
  return curves;
}

TrainingCurve curve_called(const std::vector<TrainingCurve>& curves, const std::string& metric) {
  const auto found = std::ranges::find(curves, metric, &TrainingCurve::metric);
  return found == curves.end() ? TrainingCurve{metric, {}} : *found;
}

/// The steps of a rank in simulated time (comm/traffic_log.h).
struct SimulatedSteps {
  std::vector<double> step_ms, computed_ms;
};

SimulatedSteps read_simulated_steps(const std::string& directory, int rank, std::size_t most) {
  std::ifstream file = open_if_regular(directory + "/traffic-time-" + std::to_string(rank));
  SimulatedSteps steps;
  for (double step_ns = 0, computed_ns = 0; steps.step_ms.size() < most && file >> step_ns >> computed_ns;) {
    steps.step_ms.push_back(step_ns / 1e6);
    steps.computed_ms.push_back(computed_ns / 1e6);
  }
  return steps;
}

/// Returns nothing if the launch has not recorded simulated time. Asynchronous rules and GPUs do not.
std::optional<Launch> simulated_launch(const std::string& directory, int ranks, std::vector<RunEvent> steps) {
  constexpr std::size_t kStepsAhead = 2;  // the computation is counted when it is enqueued
  std::vector<double> computed_ms;
  for (int rank = 0; rank < ranks; ++rank) {
    const SimulatedSteps own = read_simulated_steps(directory, rank, steps.size());
    if (own.step_ms.size() < steps.size() || steps.size() <= 2 * kStepsAhead) return std::nullopt;
    const auto regular = std::span(own.computed_ms).subspan(kStepsAhead, steps.size() - 2 * kStepsAhead);
    computed_ms.push_back(std::reduce(regular.begin(), regular.end()) / static_cast<double>(regular.size()));
    if (rank > 0) continue;
    for (std::size_t step = 0; step < steps.size(); ++step) steps[step].step_ms = own.step_ms[step];
  }
  Launch launch = launch_of_steps(steps, traffic_cycle(directory));
  if (!(launch.step_ms > 0)) return std::nullopt;
  add_simulated_work(computed_ms, launch);
  return launch;
}

}  // namespace

std::string metric_of(const std::string& target) { return target.substr(0, target.find(' ')); }

bool rises(const std::string& metric) { return trainer::known_direction(metric).value_or(false); }

std::string metric_text(const std::string& metric) {
  return metric == kTrainingLoss ? "training loss" : "validation " + metric;
}

double threshold_of(const std::string& target) {
  return std::strtod(target.c_str() + metric_of(target).size(), nullptr);
}

TrainingCurve read_curve(const std::string& directory, const Study& study) {
  const std::vector<TrainingCurve> curves = curves_in(directory, study.script.has_value());
  if (!study.metric.empty()) return curve_called(curves, study.metric);
  TrainingCurve named = curve_called(curves, study.target.empty() ? "loss" : metric_of(study.target));
  if (!named.values.empty() || named.diverged || named.metric != "loss") return named;
  for (const TrainingCurve& curve : curves) {
    const bool fits = study.target.empty() ? trainer::known_direction(curve.metric).has_value()
                                           : curve.metric.ends_with("loss");
    if (fits && curve.metric != kTrainingLoss) return curve;
  }
  return curve_called(curves, kTrainingLoss);
}

std::vector<double> read_losses(const std::string& directory) {
  constexpr std::size_t kKept = 6;
  std::vector<double> losses;
  trainer::read_events(directory, [&](const RunEvent& line) {
    if (line.event != "step" || !line.loss || !std::isfinite(*line.loss)) return;
    if (losses.size() == kKept) losses.pop_back();
    losses.push_back(*line.loss);
  });
  return losses.size() == kKept ? losses : std::vector<double>();
}

std::vector<TimedValue> thinned(const std::vector<TimedValue>& values) {
  constexpr std::size_t kMostEvaluations = 100;
  const std::size_t stride = values.size() / kMostEvaluations + 1;
  std::vector<TimedValue> kept;
  for (std::size_t at = 0; at < values.size(); ++at)
    if ((values.size() - 1 - at) % stride == 0) kept.push_back(values[at]);
  return kept;
}

void set_time_to_target(const std::string& metric, double threshold, TargetRun& run) {
  if (run.evaluations.empty()) return;
  const auto found = std::ranges::find_if(run.evaluations, [&](const TimedValue& each) {
    return rises(metric) ? each.value >= threshold : each.value <= threshold;
  });
  run.reached = found != run.evaluations.end();
  const TimedValue& last = run.reached ? *found : run.evaluations.back();
  run.steps = static_cast<double>(last.step);
  run.seconds = last.seconds;
}

Launch launch_of_steps(const std::vector<RunEvent>& steps, std::int64_t cycle) {
  std::vector<double> all;
  for (const RunEvent& step : steps) all.push_back(step.step_ms);
  const bool has_cycle = cycle > 0 && cycle + kWarmUpSteps / 2 < std::ssize(all);
  const std::size_t cold = has_cycle ? all.size() - static_cast<std::size_t>(cycle) : report::warm_up(all);
  const std::span<const RunEvent> warm = std::span(steps).subspan(cold);
  const std::span<const double> times = std::span<const double>(all).subspan(cold);
  const auto count = static_cast<double>(std::max<std::size_t>(1, warm.size()));
  Launch launch{.step_ms = report::median(times),
                .p95_ms = report::quantile(times, 0.95),
                .steps = static_cast<std::int64_t>(warm.size()),
                .left_out = static_cast<std::int64_t>(cold)};
  launch.waited_ms = 0;
  for (const RunEvent& step : warm) {
    launch.waited_ms += step.exposed_comm_ms / count;
    for (const auto& bucket : step.compression)
      launch.phases.encoding += (bucket.encode_ms + bucket.decode_ms) / count;
  }
  if (has_cycle || std::ranges::any_of(warm, &RunEvent::asynchronous)) {
    launch.step_ms = std::accumulate(times.begin(), times.end(), 0.0) / count;
    return launch;
  }
  const std::vector<bool> exchanges = exchanges_in(warm);
  const auto exchanging = std::ranges::count(exchanges, true);
  if (exchanging == 0 || exchanging == std::ssize(warm)) return launch;
  const std::vector<double> means = period_means(times, exchanges);
  launch.step_ms =
      means.empty() ? std::accumulate(times.begin(), times.end(), 0.0) / count : report::median(means);
  return launch;
}

double exposed_of(const std::vector<RunEvent>& steps) {
  const auto first = std::ranges::find(steps, false, &RunEvent::sent);
  const auto turn = std::ranges::find(first, steps.end(), true, &RunEvent::sent) - first;
  if (turn == 0 || first - steps.begin() < turn) return kUnknown;
  std::vector<double> sent, unsent;
  for (auto step = first - turn + 1; step != steps.end(); ++step)
    if (step->sent == (step - 1)->sent) (step->sent ? sent : unsent).push_back(step->step_ms);
  return report::median(sent) - report::median(unsent);
}

void simulate_times(const Point& point, TargetRun& run) {
  if (point.launches.empty() || !point.launches.front().is_simulated) return;
  const double step_s = point.launches.front().step_ms / 1e3;
  run.seconds = run.steps * step_s;
  for (TimedValue& each : run.evaluations) each.seconds = static_cast<double>(each.step) * step_s;
}

std::optional<TargetRun> read_target_run(const std::string& directory) {
  const report::StoredRun run = report::read_stored_run(directory);
  if (run.outcome.exit_code == static_cast<int>(Fault::diverged)) return TargetRun{.diverged = true};
  const auto& summary = run.summary;
  if (!summary || summary->status != "done" || !summary->target) return std::nullopt;
  return TargetRun{.reached = summary->target->reached,
                   .steps = static_cast<double>(summary->steps),
                   .samples = static_cast<double>(summary->samples),
                   .seconds = std::isnan(summary->target->run_s) ? summary->seconds : summary->target->run_s,
                   .evaluations = thinned(
                       curve_called(curves_in(directory, false), metric_of(summary->target->until)).values)};
}

Launch read_launch_times(const std::string& directory, int ranks, int timed, bool prefers_simulated) {
  std::vector<RunEvent> steps;
  trainer::read_events(directory, [&](const RunEvent& line) {
    if (line.step_ms >= 0) steps.push_back(line);
  });
  const double exposed_ms = exposed_of(steps);
  steps.resize(std::min(steps.size(), static_cast<std::size_t>(timed)));
  if (steps.empty())
    throw Error(Fault::internal, "the launch in '" + directory + "' logged no steps",
                "see launch.log in that directory");
  if (prefers_simulated)
    if (std::optional<Launch> simulated = simulated_launch(directory, ranks, steps)) return *simulated;
  Launch launch = launch_of_steps(steps, traffic_cycle(directory));
  launch.exposed_ms = exposed_ms;
  if (steps.front().asynchronous) return launch;  // the breakdown compares the same step on all ranks
  std::vector<std::vector<Span>> traces;
  for (int rank = 0; rank < ranks; ++rank)
    traces.push_back(traced_spans(directory + "/trace/rank-" + std::to_string(rank) + ".json"));
  add_traces(traces, launch);
  return launch;
}

}  // namespace lockstep::scaling
