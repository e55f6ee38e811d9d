// scaling.json.
#include "tools/scaling/study.h"

#include <algorithm>
#include <cmath>

#include "core/error.h"
#include "core/json_text.h"
#include "tools/scaling/analysis.h"
#include "tools/scaling/caveats.h"

namespace lockstep::scaling {

namespace {

using OrderedJson = nlohmann::ordered_json;

constexpr const char* kFormat = "lockstep-scaling";
constexpr int kVersion = 1;

OrderedJson phases_json(const Phases& phases) {
  return {{"data", phases.data},         {"forward", phases.forward},
          {"backward", phases.backward}, {"update", phases.update},
          {"exposed", phases.exposed},   {"other", phases.other},
          {"encoding", phases.encoding}, {"communication", phases.communication}};
}

Phases phases_of(const OrderedJson& json) {
  return {.data = json.at("data"),
          .forward = json.at("forward"),
          .backward = json.at("backward"),
          .update = json.at("update"),
          .exposed = json.at("exposed"),
          .other = json.at("other"),
          .encoding = json.at("encoding"),
          .communication = json.at("communication")};
}

/// JSON has no NaN.
OrderedJson number(double value) { return std::isfinite(value) ? OrderedJson(value) : OrderedJson(); }
double number_of(const OrderedJson& json) { return json.is_null() ? kUnknown : json.get<double>(); }

OrderedJson waits_json(const Waits& waits) {
  return {{"communication", waits.communication},
          {"samples", waits.samples},
          {"uneven_samples", waits.uneven_samples},
          {"uneven_work", waits.uneven_work}};
}

Waits waits_of(const OrderedJson& json) {
  return {.communication = json.at("communication"),
          .samples = json.at("samples"),
          .uneven_samples = json.at("uneven_samples"),
          .uneven_work = json.at("uneven_work")};
}

OrderedJson ranks_json(const std::vector<RankWork>& ranks) {
  OrderedJson all = OrderedJson::array();
  for (const RankWork& rank : ranks)
    all.push_back({{"busy_ms", rank.busy_ms}, {"samples_ms", rank.samples_ms}, {"last", rank.last}});
  return all;
}

std::vector<RankWork> ranks_from_json(const OrderedJson& json) {
  std::vector<RankWork> all;
  for (const OrderedJson& rank : json)
    all.push_back(
        {.busy_ms = rank.at("busy_ms"), .samples_ms = rank.at("samples_ms"), .last = rank.at("last")});
  return all;
}

OrderedJson launch_json(const Launch& launch) {
  return {{"round", launch.round},
          {"call", launch.call},
          {"other_cores", launch.other_cores},
          {"idle_cores", launch.idle_cores},
          {"step_ms", launch.step_ms},
          {"p95_ms", launch.p95_ms},
          {"steps", launch.steps},
          {"left_out", launch.left_out},
          {"wire_bytes", launch.wire_bytes},
          {"exposed_ms", number(launch.exposed_ms)},
          {"traced_ms", launch.traced_ms},
          {"ranks", ranks_json(launch.ranks)},
          {"least_work_ms", launch.least_work_ms},
          {"waits_ms", waits_json(launch.waits)},
          {"phases_ms", phases_json(launch.phases)}};
}

Launch launch_of(const OrderedJson& json) {
  return {.round = json.at("round"),
          .call = json.value("call", 0),
          .other_cores = json.at("other_cores"),
          .idle_cores = json.at("idle_cores"),
          .step_ms = json.at("step_ms"),
          .p95_ms = json.at("p95_ms"),
          .steps = json.at("steps"),
          .left_out = json.at("left_out"),
          .wire_bytes = json.at("wire_bytes"),
          .exposed_ms = number_of(json.at("exposed_ms")),
          .traced_ms = json.at("traced_ms"),
          .ranks = ranks_from_json(json.at("ranks")),
          .least_work_ms = json.at("least_work_ms"),
          .waits = waits_of(json.at("waits_ms")),
          .phases = phases_of(json.at("phases_ms"))};
}

OrderedJson target_run_json(const TargetRun& run) {
  return {{"seed", run.seed},   {"reached", run.reached}, {"diverged", run.diverged},
          {"steps", run.steps}, {"samples", run.samples}, {"seconds", run.seconds}};
}

TargetRun target_run_of(const OrderedJson& json) {
  return {.seed = json.at("seed"),
          .reached = json.at("reached"),
          .diverged = json.at("diverged"),
          .steps = json.at("steps"),
          .samples = json.at("samples"),
          .seconds = json.at("seconds")};
}

OrderedJson point_json(const Point& point) {
  OrderedJson launches = OrderedJson::array(), target_runs = OrderedJson::array();
  for (const TargetRun& run : point.target_runs) target_runs.push_back(target_run_json(run));
  for (const Launch& launch : point.launches) launches.push_back(launch_json(launch));
  return {{"ranks", point.ranks},
          {"global_batch", point.batch},
          {"settings", point.settings},
          {"nodes", point.nodes},
          {"hosts", point.placement.hosts},
          {"machines", point.placement.machines},
          {"threads", point.placement.threads},
          {"cores", point.placement.cores},
          {"gpus", point.placement.gpus},
          {"allocated_cores", point.placement.allocated_cores},
          {"hardware", point.placement.hardware},
          {"algorithm", point.algorithm},
          {"flops_per_sample", point.flops_per_sample},
          {"steps_per_epoch", point.steps_per_epoch},
          {"failure", point.failure},
          {"target_runs", target_runs},
          {"launches", launches}};
}

Point point_of(const OrderedJson& json) {
  Point point{.ranks = json.at("ranks"),
              .batch = json.at("global_batch"),
              .settings = json.at("settings").get<std::vector<std::string>>(),
              .nodes = json.value("nodes", 0),
              .placement = {.hosts = json.value("hosts", std::vector<std::string>()),
                            .machines = json.value("machines", 0),
                            .threads = json.value("threads", 0),
                            .cores = json.value("cores", 0),
                            .gpus = json.value("gpus", 0),
                            .allocated_cores = json.value("allocated_cores", 0),
                            .hardware = json.value("hardware", std::vector<std::string>())},
              .algorithm = json.value("algorithm", ""),
              .flops_per_sample = json.value("flops_per_sample", 0.0),
              .steps_per_epoch = json.value("steps_per_epoch", std::int64_t{0}),
              .failure = json.value("failure", "")};
  if (point.ranks < 1 || point.batch < 1) throw OrderedJson::other_error::create(501, "no size", &json);
  for (const OrderedJson& run : json.value("target_runs", OrderedJson::array()))
    point.target_runs.push_back(target_run_of(run));
  for (const OrderedJson& launch : json.at("launches")) {
    point.launches.push_back(launch_of(launch));
    if (!(point.launches.back().step_ms > 0)) throw OrderedJson::other_error::create(501, "no time", &json);
  }
  return point;
}

Curve curve_of(const OrderedJson& json, std::size_t points) {
  Curve curve{.mode = mode_of(json),
              .settings = json.at("settings").get<std::vector<std::string>>(),
              .points = json.at("points").get<std::vector<std::size_t>>()};
  for (const std::size_t point : curve.points)
    if (point >= points) throw OrderedJson::other_error::create(501, "no such point", &json);
  return curve;
}

/// As people read it by script; rows_of() makes it anew from the points.
OrderedJson results_json(const Study& study) {
  const auto interval = [](const Estimate& estimate) {
    return OrderedJson{
        {"value", number(estimate.value)}, {"low", number(estimate.low)}, {"high", number(estimate.high)}};
  };
  OrderedJson results = OrderedJson::array();
  for (const Row& row : rows_of(study))
    results.push_back({{"mode", mode_name(row.curve->mode)},
                       {"settings", row.curve->settings},
                       {"ranks", row.point->ranks},
                       {"global_batch", row.point->batch},
                       {"reference", row.reference},
                       {"step_ms", interval(row.step_ms)},
                       {"samples_per_s", row.samples_per_s},
                       {"speedup", interval(row.speedup)},
                       {"efficiency", interval(row.efficiency)},
                       {"serial_fraction", interval(row.serial_fraction)},
                       {"exposed_communication_ms", interval(row.exposed_ms)},
                       {"parallel_efficiency", number(row.factors.parallel())},
                       {"load_balance", number(row.factors.load_balance)},
                       {"communication_efficiency", number(row.factors.communication)},
                       {"data_supply", number(row.factors.data_supply)},
                       {"computation_efficiency", number(row.factors.computation)},
                       {"flops_per_s", number(row.flops_per_s)},
                       {"training_steps", number(row.training.steps)},
                       {"training_s", number(row.training.seconds)},
                       {"node_hours", number(row.training.hours_on(row.point->nodes))},
                       {"seconds_to_target", interval(row.target.seconds)},
                       {"statistical_efficiency", number(row.target.statistical_efficiency)}});
  return results;
}

Study study_of(const OrderedJson& json) {
  if (json.at("format") != kFormat || json.at("version") != kVersion)
    throw OrderedJson::other_error::create(501, "another format", &json);
  Study study{.recipe = json.at("recipe"),
              .config = json.at("config"),
              .launcher = json.value("launcher", ""),
              .machine = json.at("machine").get<std::vector<std::string>>(),
              .notes = json.at("notes").get<std::vector<std::string>>()};
  study.training = json.value("training_config", "");
  study.target = json.value("target", "");
  study.min_efficiency = json.value("min_efficiency", study.min_efficiency);
  study.separate_jobs = json.value("separate_jobs", false);
  if (json.contains("forecast")) study.outlook = read_forecast(json.at("forecast"));
  for (const OrderedJson& point : json.at("points")) study.points.push_back(point_of(point));
  for (const OrderedJson& curve : json.at("curves"))
    study.curves.push_back(curve_of(curve, study.points.size()));
  return study;
}

}  // namespace

std::string study_text(const Study& study) {
  OrderedJson points = OrderedJson::array(), curves = OrderedJson::array();
  for (const Point& point : study.points) points.push_back(point_json(point));
  for (const Curve& curve : study.curves)
    curves.push_back(
        {{"mode", mode_name(curve.mode)}, {"settings", curve.settings}, {"points", curve.points}});
  OrderedJson json{{"format", kFormat},      {"version", kVersion},
                   {"recipe", study.recipe}, {"results", results_json(study)},
                   {"notes", study.notes},   {"machine", study.machine},
                   {"curves", curves},       {"points", points},
                   {"config", study.config}};
  json["training_config"] = study.training;
  json["target"] = study.target;
  json["min_efficiency"] = study.min_efficiency;
  json["separate_jobs"] = study.separate_jobs;
  json["disclosures"] = disclosures_of(study);
  if (!study.launcher.empty()) json["launcher"] = study.launcher;
  if (!study.outlook.machine.empty()) json["forecast"] = forecast_json(study.outlook);
  return json.dump(2, ' ', false, OrderedJson::error_handler_t::replace) + "\n";
}

Study read_study(const std::string& text, const std::string& file) {
  try {
    return study_of(parse_json<OrderedJson>(text));
  } catch (const OrderedJson::exception&) {
    throw Error(Fault::config, "'" + file + "' does not contain a scaling study",
                "pass the directory or the scaling.json that `lockstep scale` wrote");
  }
}

}  // namespace lockstep::scaling
