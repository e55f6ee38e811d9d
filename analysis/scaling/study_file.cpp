// scaling.json.
#include "analysis/scaling/study.h"
#include "core/json_text.h"
#include "core/system/input_file.h"

#include <algorithm>
#include <cmath>
#include <filesystem>
#include <regex>

#include "analysis/scaling/analysis.h"
#include "analysis/scaling/caveats.h"
#include "analysis/scaling/choice.h"
#include "analysis/scaling/findings.h"
#include "analysis/scaling/recommendation.h"
#include "core/error.h"
#include "core/system/output.h"
#include "job/report/json_fields.h"

namespace lockstep::scaling {

namespace {

using trainer::JsonFields;
using OrderedJson = nlohmann::ordered_json;

/// What identifies the point of a row.
OrderedJson point_json(const Row& row) {
  return {{"mode", mode_name(row.curve->mode)},
          {"settings", row.curve->settings},
          {"ranks", row.point->ranks},
          {"global_batch", row.point->batch_is_known ? OrderedJson(row.point->batch) : OrderedJson()}};
}

/// For scripts; rows_of() derives it again from the points.
OrderedJson result_json(const Row& row) {
  OrderedJson result = point_json(row);
  const auto nested = [&](const char* name, const Estimate& estimate) {
    result[name] = {{"value", estimate.value}, {"low", estimate.low}, {"high", estimate.high}};
  };
  // These were released as plain numbers.
  const auto flat = [&](const std::string& name, const Estimate& estimate) {
    result[name] = estimate.value;
    result[name + "_low"] = estimate.low;
    result[name + "_high"] = estimate.high;
  };
  result["reference"] = row.reference;
  nested("step_ms", row.step_ms);
  flat("samples_per_s", inversely_proportional(row.samples_per_s, row.step_ms));
  nested("speedup", row.speedup);
  nested("efficiency", row.efficiency);
  nested("serial_fraction", row.serial_fraction);
  nested("exposed_communication_ms", row.exposed_ms);
  result["parallel_efficiency"] = row.factors.parallel();
  flat("load_balance", row.factors.load_balance);
  flat("communication_efficiency", row.factors.communication);
  flat("data_supply", row.factors.data_supply);
  flat("computation_efficiency", row.factors.computation);
  flat("flops_per_s", inversely_proportional(row.flops_per_s, row.step_ms));
  result["training_steps"] = row.training.steps;
  flat("training_s", proportional(row.training.seconds, row.step_ms));
  flat("node_hours", proportional(row.training.hours_on(row.point->nodes), row.step_ms));
  nested("seconds_to_target", row.target.seconds);
  result["wire_bytes_per_step"] = row.wire_bytes;
  result["mean_wire_bytes_per_step"] = row.mean_wire_bytes;
  result["link_ms"] = row.link_ms;
  result["busbw_gb_s"] = row.busbw / 1e9;
  result["link_share"] = row.busbw / row.link_bandwidth;
  flat("statistical_efficiency", row.target.statistical_efficiency);
  return result;
}

OrderedJson results_json(const std::vector<Row>& rows) {
  OrderedJson results = OrderedJson::array();
  for (const Row& row : rows) results.push_back(result_json(row));
  return results;
}

/// Null if no point was trained to a target.
OrderedJson ranking_json(const std::vector<Row>& rows) {
  const TargetRanking ranking = rank_by_target(rows);
  if (!ranking.trained()) return {};
  const auto named = [](const Row* row) {
    OrderedJson point = point_json(*row);
    point["settings"] = row->point->settings;
    return point;
  };
  OrderedJson json{
      {"recommended", ranking.recommended() != nullptr ? named(ranking.recommended()) : OrderedJson()},
      {"best", OrderedJson::array()},
      {"missed", OrderedJson::array()}};
  for (const Row* row : ranking.best) json["best"].push_back(named(row));
  for (const Row* row : ranking.missed) json["missed"].push_back(named(row));
  return json;
}

/// Earlier versions stored this note, which presents the residual of a fit as a test of the model.
void reword_old_notes(StudyForecast& outlook) {
  static const std::regex kClaim(R"(reproduces the measured step times to within ([0-9.]{1,8}) %\.)");
  for (std::string& note : outlook.notes)
    note = std::regex_replace(note, kClaim,
                              "differs by up to $1 % from the step times that it was fitted to, which does "
                              "not test its predictions.");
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

static void list_fields(JsonFields& field, Phases& self) {
  LOCKSTEP_REQUIRED_FIELDS(data, forward, backward, update, exposed, other, encoding, communication);
}

static void list_fields(JsonFields& field, Waits& self) {
  LOCKSTEP_REQUIRED_FIELDS(communication, samples, uneven_samples, uneven_work);
}

static void list_fields(JsonFields& field, RankWork& self) {
  LOCKSTEP_REQUIRED_FIELDS(busy_ms, samples_ms, last);
}

static void list_fields(JsonFields& field, Launch& self) {
  LOCKSTEP_REQUIRED_FIELDS(round);
  LOCKSTEP_FIELDS(call);
  LOCKSTEP_REQUIRED_FIELDS(other_cores, idle_cores, step_ms, p95_ms, steps, left_out, wire_bytes);
  LOCKSTEP_FIELDS(exposed_ms);
  LOCKSTEP_REQUIRED_FIELDS(traced_ms, ranks, least_work_ms);
  field.required("waits_ms", self.waits);
  field.required("phases_ms", self.phases);
  field.when(std::isfinite(self.mean_ms), "mean_ms", self.mean_ms);
  field.when(std::isfinite(self.mean_wire_bytes), "mean_wire_bytes", self.mean_wire_bytes);
  field.when(std::isfinite(self.link_ms), "link_ms", self.link_ms);
  field.when(std::isfinite(self.nominal_bytes), "nominal_bytes", self.nominal_bytes);
  field.when(std::isfinite(self.waited_ms), "waited_ms", self.waited_ms);
  field.when(self.is_simulated, "is_simulated", self.is_simulated);
  field.check(self.step_ms > 0);
}

static void list_fields(JsonFields& field, TimedValue& self) {
  LOCKSTEP_REQUIRED_FIELDS(seconds, value);
  field.when(self.step > 0, "step", self.step);
}

static void list_fields(JsonFields& field, TargetRun& self) {
  LOCKSTEP_REQUIRED_FIELDS(seed, reached, diverged, steps, seconds);
  LOCKSTEP_FIELDS(samples);
  field.when(!self.evaluations.empty(), "evaluations", self.evaluations);
  field.when(self.ended_early, "ended_early", self.ended_early);
  field.when(!self.losses.empty(), "losses", self.losses);
}

static void list_fields(JsonFields& field, Placement& self) {
  LOCKSTEP_FIELDS(hosts, machines, threads, cores, gpus, allocated_cores, hardware);
}

static void list_fields(JsonFields& field, ScriptFindings& self) {
  LOCKSTEP_FIELDS(fewest_inputs, most_inputs, alone);
  field.when(!self.shapes.empty(), "shapes", self.shapes);
  field.when(self.gradient_bytes > 0, "gradient_bytes", self.gradient_bytes);
  field.when(!self.remedy.empty(), "remedy", self.remedy);
  for (const std::vector<std::int64_t>& shape : self.shapes)
    field.check(std::ranges::all_of(shape, [](std::int64_t extent) { return extent > 0; }));
}

static void list_fields(JsonFields& field, ScriptStudy& self) {
  LOCKSTEP_REQUIRED_FIELDS(command);
  LOCKSTEP_FIELDS(settings, python, cpu_backend, file_hash, threads, passes_batch, mode_is_given);
  field.check(!self.command.empty());
}

static void list_fields(JsonFields& field, Synchronisation& self) {
  LOCKSTEP_FIELDS(rule, compressor, interval);
}

static void list_fields(JsonFields& field, Point& self) {
  LOCKSTEP_REQUIRED_FIELDS(ranks);
  field.when(!self.batch_is_known, "batch_is_known", self.batch_is_known);
  field.required(self.batch_is_known ? "global_batch" : "relative_batch", self.batch);
  LOCKSTEP_REQUIRED_FIELDS(settings);
  LOCKSTEP_FIELDS(nodes);
  list_fields(field, self.placement);  // not nested
  LOCKSTEP_FIELDS(algorithm, flops_per_sample, steps_per_epoch, failure, target_runs);
  field.when(self.script != ScriptFindings(), "script", self.script);
  field.when(!self.sync.rule.empty(), "sync", self.sync);
  field.when(!self.unused_settings.empty(), "unused_settings", self.unused_settings);
  field.when(!self.compressor_hash.empty(), "compressor_hash", self.compressor_hash);
  LOCKSTEP_REQUIRED_FIELDS(launches);
  field.check(self.ranks > 0 && self.batch > 0);
}

static void list_fields(JsonFields& field, Curve& self) {
  list_mode(field, self.mode);
  LOCKSTEP_REQUIRED_FIELDS(settings, points);
}

static void list_fields(JsonFields& field, Predicted& self) {
  list_mode(field, self.mode);
  LOCKSTEP_REQUIRED_FIELDS(ranks);
  field.required("global_batch", self.batch);
  LOCKSTEP_REQUIRED_FIELDS(schedule, step_ms, compute_ms);
  field.required("even_compute_ms", self.even_ms);
  LOCKSTEP_REQUIRED_FIELDS(speedup);
  field.derived("efficiency", [&] { return self.efficiency(); });
  LOCKSTEP_FIELDS(nodes, speedup_low, speedup_high, unexplained_ms, default_link, settings);
}

static void list_fields(JsonFields& field, CheckedPoint& self) {
  list_mode(field, self.mode);
  LOCKSTEP_REQUIRED_FIELDS(ranks, measured_ms, model_ms);
  LOCKSTEP_FIELDS(settings);
}

static void list_fields(JsonFields& field, Alternative& self) {
  list_mode(field, self.mode);
  LOCKSTEP_REQUIRED_FIELDS(settings, gain);
}

static void list_fields(JsonFields& field, StudyForecast& self) {
  LOCKSTEP_REQUIRED_FIELDS(machine, points, alternatives, notes);
  LOCKSTEP_FIELDS(checks);
}

static void list_fields(JsonFields& field, Study& self) {
  field.format("lockstep-scaling", 1);
  LOCKSTEP_REQUIRED_FIELDS(recipe);
  field.derived("findings", [&] { return findings_of(self, rows_of(self)); });
  field.derived("time_to_target", [&] { return ranking_json(rows_of(self)); });
  field.derived("results", [&] { return results_json(rows_of(self)); });
  LOCKSTEP_REQUIRED_FIELDS(notes, machine, curves, points, config);
  field.when(self.script.has_value(), "script", self.script);
  field("training_config", self.training);
  LOCKSTEP_FIELDS(target, parameters, min_efficiency, separate_jobs);
  field.when(self.network.ranks > 1, "network", self.network);
  field.when(self.chooses, "chooses", self.chooses);
  field.when(self.tolerance > 0, "tolerance", self.tolerance);
  field.when(!self.metric.empty(), "metric", self.metric);
  if (self.chooses)
    field.derived("choice", [&] {
      const auto settings = chosen_settings(self);
      return settings ? OrderedJson(*settings) : OrderedJson();
    });
  field.derived("disclosures", [&] { return disclosures_of(self); });
  field.when(!self.launcher.empty(), "launcher", self.launcher);
  field.when(!self.outlook.machine.empty(), "forecast", self.outlook);
  const auto has_one_point = [](const Curve& curve) { return curve.points.size() == 1; };
  field.check(!self.chooses || (!self.curves.empty() && std::ranges::all_of(self.curves, has_one_point)));
  for (const Curve& curve : self.curves)
    for (const std::size_t point : curve.points) field.check(point < self.points.size());
}

std::string study_text(const Study& study) { return JsonFields::text(study); }

Study read_study(const std::string& text, const std::string& file) {
  Study study;
  if (!JsonFields::read(parse_json<OrderedJson>(text), study))
    throw Error(Fault::config, "'" + file + "' does not contain a scaling study",
                "pass the directory or the scaling.json that `lockstep scale` wrote");
  if (study.parameters == 0) study.parameters = parameters_of_old_study(study);
  reword_old_notes(study.outlook);
  return study;
}

Study load_study(const std::string& file) {
  constexpr InputKind kStudyFile{
      .fault = Fault::config, .what = "the scaling study", .most_bytes = kMaxJsonBytes};
  std::error_code unknown;
  return read_study(std::filesystem::exists(file, unknown) ? read_file(file, kStudyFile) : "", file);
}

void write_output(const std::string& file, const std::string& text) {
  if (const std::error_code failure = replace_file_durably(file, text))
    throw Error(Fault::config, "cannot write '" + file + "': " + failure.message(),
                "choose another --output");
}

}  // namespace lockstep::scaling
