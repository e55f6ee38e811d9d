#include "job/report/run_files.h"

#include <cmath>

#include "core/config/yaml_text.h"
#include "job/files/line_reader.h"
#include "job/files/run_file_names.h"

namespace lockstep::trainer {

// The lists are static because argument-dependent lookup does not search anonymous namespaces.

static void list_fields(JsonFields& field, RunSummary::Best& self) {
  LOCKSTEP_FIELDS(step);
  field(self.metric.c_str(), self.value);
}

static void list_fields(JsonFields& field, RunSummary::StepTime& self) { LOCKSTEP_FIELDS(median, p95); }

static void list_fields(JsonFields& field, SpentTime& self) {
  field("start_s", self.start);
  field("data_s", self.data);
  field("steps_s", self.steps);
  field("evaluation_s", self.evaluation);
  field("saving_s", self.saving);
}

static void list_fields(JsonFields& field, RunSummary::Target& self) {
  LOCKSTEP_FIELDS(until, reached);
  if (!self.reached) return;
  LOCKSTEP_FIELDS(step, seconds, run_s, parts);
}

static void list_fields(JsonFields& field, RunSummary::Audit& self) {
  LOCKSTEP_FIELDS(steps, error_shares, lost_weights, failure);
}

static void list_fields(JsonFields& field, RunSummary::Totals& self) {
  LOCKSTEP_FIELDS(exact_bytes, sent_bytes, steady_steps, steady_share, saved_s);
}

static void list_fields(JsonFields& field, RunFacts& self) {
  LOCKSTEP_FIELDS(ranks, model, parameters, data, device, compressor, global_batch, microbatch,
                  steps_per_epoch);
  field("allreduce", self.schedule);
  field.when(!self.compression_pattern.empty(), "compression_pattern", self.compression_pattern);
  field.when(!self.simulated_link.empty(), "simulated_link", self.simulated_link);
}

void list_fields(JsonFields& field, RunSummary& self) {
  LOCKSTEP_FIELDS(status, steps, samples);
  list_fields(field, self.facts);  // not nested
  LOCKSTEP_FIELDS(final_train_loss, eval, best, samples_per_s, mean_samples_per_s, step_ms, exposed_comm_ms);
  LOCKSTEP_FIELDS(phases_ms, verdict);
  field("latecomers", self.stragglers);
  LOCKSTEP_FIELDS(wire_bytes_per_step, wire_bytes_total);
  field("wire_bytes_nominal", self.facts.nominal_bytes);
  LOCKSTEP_FIELDS(seconds, restarts, lost_steps, goodput, parameter_hash, state_hash, checkpoint);
  field.when(!self.staleness_histogram.empty(), "staleness_histogram", self.staleness_histogram);
  field.when(self.energy_j >= 0, "energy_j", self.energy_j);
  field.when(self.target.has_value(), "target", self.target);
  field.when(!self.microbatches_per_rank.empty(), "microbatches_per_rank", self.microbatches_per_rank);
  field.when(self.noise_scale.has_value(), "noise_scale", self.noise_scale);
  field.when(self.compressed_share.has_value(), "compressed_share", self.compressed_share);
  field.when(!self.compression_levels.empty(), "compression_levels", self.compression_levels);
  field.when(self.totals.has_value(), "totals", self.totals);
  field.when(self.audit.has_value(), "audit", self.audit);
  field.when(!self.unused_settings.empty(), "unused_settings", self.unused_settings);
}

void list_fields(JsonFields& field, RunOutcome& self) {
  LOCKSTEP_FIELDS(status, exit_code, reason);
  const bool failed = self.status == "failed";
  field.when(failed, "error", self.error);
  field.when(failed, "hint", self.hint);
  LOCKSTEP_FIELDS(step, checkpoint, save_s);
  field.when(failed || self.status == "running", "launch", self.launch);
  field.when(failed, "failed_host", self.failed_host);
  field.when(self.script_exit, "script_exit", self.script_exit);
  LOCKSTEP_FIELDS(host, job);
}

RunOutcome failed_outcome(const Error& error, const std::string& where) {
  return {"failed", error.exit_code(),
          std::string(fault_name(error.fault())) + " error" + where + ": " + error.what(), error.what(),
          error.hint()};
}

static void list_fields(JsonFields& field, RunEvent::Bucket& self) {
  LOCKSTEP_FIELDS(bucket, compressor, wire_bytes, ratio, encode_ms, wire_ms, decode_ms, exposed_ms);
  field.when(self.relative_error.has_value(), "relative_error", self.relative_error);
  field.when(self.cosine.has_value(), "cosine", self.cosine);
  field.when(self.residual_norm.has_value(), "residual_norm", self.residual_norm);
}

void list_fields(JsonFields& field, RunEvent& self) {
  LOCKSTEP_FIELDS(event);
  field.when(self.step >= 0, "step", self.step);
  if (self.event == "step") {
    LOCKSTEP_FIELDS(epoch, samples, loss, rate, gradient_norm, step_ms, exposed_comm_ms, data_wait_ms,
                    wire_bytes);
    field.when(self.staleness > 0, "staleness", self.staleness);
    field.when(self.asynchronous, "asynchronous", self.asynchronous);
    field.when(!self.sent, "sent", self.sent);
    field.when(!self.agreed, "agreed", self.agreed);
    field.when(self.bytes_pending, "bytes_pending", self.bytes_pending);
    field.when(!self.compression.empty(), "compression", self.compression);
  } else if (self.event == "evaluation") {
    LOCKSTEP_FIELDS(eval, best);
    field.when(!self.mode.empty(), "mode", self.mode);
  } else if (self.event == "checkpoint" || self.event == "save") {
    LOCKSTEP_FIELDS(path);
  } else if (self.event == "throughput") {
    LOCKSTEP_FIELDS(samples_per_step, samples_per_s);
  } else if (self.event == "note" || self.event == "level") {
    LOCKSTEP_FIELDS(text);
  } else {
    for (const auto& each : self.values)
      field.derived(each.first.c_str(), [&] { return json_number(each.second); });
    field.when(false, "noise_scale", self.noise_scale);
  }
  field.when(!std::isnan(self.seconds), "seconds", self.seconds);
  field.when(!std::isnan(self.elapsed_s), "elapsed_s", self.elapsed_s);
}

std::optional<RunSummary> read_summary(const std::string& directory) {
  const JsonFields::Json json = read_json_file(directory + "/" + kSummaryFile);
  if (!json.is_object() || json.empty()) return std::nullopt;
  RunSummary summary;
  JsonFields::read(json, summary);
  return summary;
}

RunOutcome read_outcome(const std::string& directory, const std::string& file) {
  RunOutcome outcome;
  JsonFields::read(read_json_file(directory + "/" + file), outcome);
  return outcome;
}

void read_events(const std::string& directory, const std::function<void(const RunEvent&)>& use,
                 const std::string& only) {
  for_each_line(directory + "/" + kMetricsFile, [&](const TextLine& stored, std::size_t /*offset*/) {
    if (stored.text.find(only) == std::string::npos) return;  // saves parsing most lines of a long run
    RunEvent line;
    JsonFields::read(parse_json<JsonFields::Json>(stored.text), line);
    if (only.empty() || line.event == only) use(line);
  });
}

std::vector<double> read_save_seconds(const std::string& directory) {
  std::vector<double> seconds;
  const auto add = [&](const RunEvent& line) {
    if (!std::isnan(line.seconds)) seconds.push_back(line.seconds);
  };
  read_events(directory, add, "checkpoint");
  return seconds;
}

std::map<std::string, std::string> settings_in(const std::string& resolved) try {
  std::map<std::string, std::string> settings;
  for (const YamlLeaf& leaf : yaml_leaves(resolved, "the config")) settings[leaf.path] = to_text(leaf.value);
  return settings;
} catch (const Error&) {
  return {};
}

std::map<std::string, std::string> read_settings(const std::string& directory) {
  constexpr std::size_t kMaxConfigBytes = std::size_t{4} << 20;  // as after alias expansion
  return settings_in(read_small_file(directory + "/" + kConfigFile, kMaxConfigBytes));
}

RunSummary summary_when_done(const std::string& directory) {
  const RunSummary summary = read_summary(directory).value_or(RunSummary());
  return summary.status == "done" ? summary : RunSummary();
}

}  // namespace lockstep::trainer
