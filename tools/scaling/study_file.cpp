// scaling.json.
#include "tools/scaling/study.h"

#include <regex>

#include "core/error.h"
#include "tools/scaling/analysis.h"
#include "tools/scaling/caveats.h"
#include "trainer/report/json_fields.h"

namespace lockstep::scaling {

namespace {

using trainer::JsonFields;
using OrderedJson = nlohmann::ordered_json;

/// As people read it by script; rows_of() makes it anew from the points.
OrderedJson results_json(const Study& study) {
  const auto interval = [](const Estimate& estimate) {
    return OrderedJson{{"value", estimate.value}, {"low", estimate.low}, {"high", estimate.high}};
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
                       {"parallel_efficiency", row.factors.parallel()},
                       {"load_balance", row.factors.load_balance},
                       {"communication_efficiency", row.factors.communication},
                       {"data_supply", row.factors.data_supply},
                       {"computation_efficiency", row.factors.computation},
                       {"flops_per_s", row.flops_per_s},
                       {"training_steps", row.training.steps},
                       {"training_s", row.training.seconds},
                       {"node_hours", row.training.hours_on(row.point->nodes)},
                       {"seconds_to_target", interval(row.target.seconds)},
                       {"statistical_efficiency", row.target.statistical_efficiency}});
  return results;
}

void list_mode(JsonFields& field, Mode& mode) {
  std::string name = mode_name(mode);
  field.required("mode", name);
  mode = name == "weak" ? Mode::weak : Mode::strong;
}

/// Studies of 0.3.0 and earlier store the count only in the description of the model.
std::int64_t parameters_of_old_study(const Study& study) {
  static const std::regex kModel(R"(^model: [^,]*, (\d{1,18}) parameters)");
  for (const std::string& fact : study.machine)
    if (std::smatch match; std::regex_search(fact, match, kModel)) return std::stoll(match[1]);
  return 0;
}

}  // namespace

static void list_fields(JsonFields& field, Phases& phases) {
  field.required("data", phases.data);
  field.required("forward", phases.forward);
  field.required("backward", phases.backward);
  field.required("update", phases.update);
  field.required("exposed", phases.exposed);
  field.required("other", phases.other);
  field.required("encoding", phases.encoding);
  field.required("communication", phases.communication);
}

static void list_fields(JsonFields& field, Waits& waits) {
  field.required("communication", waits.communication);
  field.required("samples", waits.samples);
  field.required("uneven_samples", waits.uneven_samples);
  field.required("uneven_work", waits.uneven_work);
}

static void list_fields(JsonFields& field, RankWork& rank) {
  field.required("busy_ms", rank.busy_ms);
  field.required("samples_ms", rank.samples_ms);
  field.required("last", rank.last);
}

static void list_fields(JsonFields& field, Launch& launch) {
  field.required("round", launch.round);
  field("call", launch.call);
  field.required("other_cores", launch.other_cores);
  field.required("idle_cores", launch.idle_cores);
  field.required("step_ms", launch.step_ms);
  field.required("p95_ms", launch.p95_ms);
  field.required("steps", launch.steps);
  field.required("left_out", launch.left_out);
  field.required("wire_bytes", launch.wire_bytes);
  field("exposed_ms", launch.exposed_ms);
  field.required("traced_ms", launch.traced_ms);
  field.required("ranks", launch.ranks);
  field.required("least_work_ms", launch.least_work_ms);
  field.required("waits_ms", launch.waits);
  field.required("phases_ms", launch.phases);
  field.check(launch.step_ms > 0);
}

static void list_fields(JsonFields& field, TargetRun& run) {
  field.required("seed", run.seed);
  field.required("reached", run.reached);
  field.required("diverged", run.diverged);
  field.required("steps", run.steps);
  field.required("samples", run.samples);
  field.required("seconds", run.seconds);
}

static void list_fields(JsonFields& field, Point& point) {
  field.required("ranks", point.ranks);
  field.required("global_batch", point.batch);
  field.required("settings", point.settings);
  field("nodes", point.nodes);
  field("hosts", point.placement.hosts);
  field("machines", point.placement.machines);
  field("threads", point.placement.threads);
  field("cores", point.placement.cores);
  field("gpus", point.placement.gpus);
  field("allocated_cores", point.placement.allocated_cores);
  field("hardware", point.placement.hardware);
  field("algorithm", point.algorithm);
  field("flops_per_sample", point.flops_per_sample);
  field("steps_per_epoch", point.steps_per_epoch);
  field("failure", point.failure);
  field("target_runs", point.target_runs);
  field.required("launches", point.launches);
  field.check(point.ranks > 0 && point.batch > 0);
}

static void list_fields(JsonFields& field, Curve& curve) {
  list_mode(field, curve.mode);
  field.required("settings", curve.settings);
  field.required("points", curve.points);
}

static void list_fields(JsonFields& field, Predicted& point) {
  list_mode(field, point.mode);
  field.required("ranks", point.ranks);
  field.required("global_batch", point.batch);
  field.required("schedule", point.schedule);
  field.required("step_ms", point.step_ms);
  field.required("compute_ms", point.compute_ms);
  field.required("even_compute_ms", point.even_ms);
  field.required("speedup", point.speedup);
  field.derived("efficiency", [&] { return point.efficiency(); });
  field("nodes", point.nodes);
  field("speedup_low", point.speedup_low);
  field("speedup_high", point.speedup_high);
  field("unexplained_ms", point.unexplained_ms);
  field("default_link", point.default_link);
}

static void list_fields(JsonFields& field, CheckedPoint& point) {
  list_mode(field, point.mode);
  field.required("ranks", point.ranks);
  field.required("measured_ms", point.measured_ms);
  field.required("model_ms", point.model_ms);
}

static void list_fields(JsonFields& field, Alternative& alternative) {
  list_mode(field, alternative.mode);
  field.required("settings", alternative.settings);
  field.required("gain", alternative.gain);
}

static void list_fields(JsonFields& field, StudyForecast& outlook) {
  field.required("machine", outlook.machine);
  field.required("points", outlook.points);
  field.required("alternatives", outlook.alternatives);
  field.required("notes", outlook.notes);
  field("checks", outlook.checks);
}

static void list_fields(JsonFields& field, Study& study) {
  field.format("lockstep-scaling", 1);
  field.required("recipe", study.recipe);
  field.derived("results", [&] { return results_json(study); });
  field.required("notes", study.notes);
  field.required("machine", study.machine);
  field.required("curves", study.curves);
  field.required("points", study.points);
  field.required("config", study.config);
  field("training_config", study.training);
  field("target", study.target);
  field("parameters", study.parameters);
  field("min_efficiency", study.min_efficiency);
  field("separate_jobs", study.separate_jobs);
  field.derived("disclosures", [&] { return disclosures_of(study); });
  field.when(!study.launcher.empty(), "launcher", study.launcher);
  field.when(!study.outlook.machine.empty(), "forecast", study.outlook);
  for (const Curve& curve : study.curves)
    for (const std::size_t point : curve.points) field.check(point < study.points.size());
}

std::string study_text(const Study& study) { return JsonFields::text(study); }

Study read_study(const std::string& text, const std::string& file) {
  Study study;
  if (!JsonFields::read(parse_json<OrderedJson>(text), study))
    throw Error(Fault::config, "'" + file + "' does not contain a scaling study",
                "pass the directory or the scaling.json that `lockstep scale` wrote");
  if (study.parameters == 0) study.parameters = parameters_of_old_study(study);
  return study;
}

}  // namespace lockstep::scaling
