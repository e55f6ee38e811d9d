#include "trainer/report/run_files.h"

#include <cmath>
#include <fstream>
#include <iterator>

#include "core/config/yaml_text.h"

namespace lockstep::trainer {

// The lists are static because argument-dependent lookup does not search anonymous namespaces.

static void list_fields(JsonFields& field, RunSummary::Best& best) {
  field("step", best.step);
  field(best.metric.c_str(), best.value);
}

static void list_fields(JsonFields& field, RunSummary::StepTime& time) {
  field("median", time.median);
  field("p95", time.p95);
}

static void list_fields(JsonFields& field, RunSummary::Straggler& straggler) {
  field("rank", straggler.rank);
  field("last_in", straggler.last_in);
  field("cost_ms", straggler.cost_ms);
}

static void list_fields(JsonFields& field, SpentTime& spent) {
  field("start_s", spent.start);
  field("data_s", spent.data);
  field("steps_s", spent.steps);
  field("evaluation_s", spent.evaluation);
  field("saving_s", spent.saving);
}

static void list_fields(JsonFields& field, RunSummary::Target& target) {
  field("until", target.until);
  field("reached", target.reached);
  if (!target.reached) return;
  field("step", target.step);
  field("seconds", target.seconds);
  field("run_s", target.run_s);
  field("parts", target.parts);
}

void list_fields(JsonFields& field, RunSummary& summary) {
  RunFacts& facts = summary.facts;
  field("status", summary.status);
  field("steps", summary.steps);
  field("samples", summary.samples);
  field("ranks", facts.ranks);
  field("model", facts.model);
  field("parameters", facts.parameters);
  field("data", facts.data);
  field("device", facts.device);
  field("allreduce", facts.schedule);
  field("compressor", facts.compressor);
  field("global_batch", facts.global_batch);
  field("microbatch", facts.microbatch);
  field("steps_per_epoch", facts.steps_per_epoch);
  field("final_train_loss", summary.final_train_loss);
  field("eval", summary.eval);
  field("best", summary.best);
  field("samples_per_s", summary.samples_per_s);
  field("mean_samples_per_s", summary.mean_samples_per_s);
  field("step_ms", summary.step_ms);
  field("exposed_comm_ms", summary.exposed_comm_ms);
  field("latecomers", summary.stragglers);
  field("wire_bytes_per_step", summary.wire_bytes_per_step);
  field("wire_bytes_total", summary.wire_bytes_total);
  field("wire_bytes_nominal", facts.nominal_bytes);
  field("seconds", summary.seconds);
  field("restarts", summary.restarts);
  field("lost_steps", summary.lost_steps);
  field("goodput", summary.goodput);
  field("parameter_hash", summary.parameter_hash);
  field("state_hash", summary.state_hash);
  field("checkpoint", summary.checkpoint);
  field.when(!summary.staleness_histogram.empty(), "staleness_histogram", summary.staleness_histogram);
  field.when(summary.energy_j >= 0, "energy_j", summary.energy_j);
  field.when(summary.target.has_value(), "target", summary.target);
  field.when(!summary.microbatches_per_rank.empty(), "microbatches_per_rank", summary.microbatches_per_rank);
  field.when(summary.noise_scale.has_value(), "noise_scale", summary.noise_scale);
}

void list_fields(JsonFields& field, RunOutcome& outcome) {
  field("status", outcome.status);
  field("exit_code", outcome.exit_code);
  field("reason", outcome.reason);
  const bool failed = outcome.status == "failed";
  field.when(failed, "error", outcome.error);
  field.when(failed, "hint", outcome.hint);
  field("step", outcome.step);
  field("checkpoint", outcome.checkpoint);
  field("save_s", outcome.save_s);
  field.when(failed || outcome.status == "running", "launch", outcome.launch);
  field.when(failed, "failed_host", outcome.failed_host);
  field("host", outcome.host);
  field("job", outcome.job);
}

RunOutcome failed_outcome(const Error& error) {
  return {"failed", error.exit_code(), std::string(fault_name(error.fault())) + " error: " + error.what(),
          error.what(), error.hint()};
}

static void list_fields(JsonFields& field, RunEvent::Bucket& bucket) {
  field("bucket", bucket.bucket);
  field("compressor", bucket.compressor);
  field("wire_bytes", bucket.wire_bytes);
  field("ratio", bucket.ratio);
  field("encode_ms", bucket.encode_ms);
  field("wire_ms", bucket.wire_ms);
  field("decode_ms", bucket.decode_ms);
  field("exposed_ms", bucket.exposed_ms);
  field.when(bucket.relative_error.has_value(), "relative_error", bucket.relative_error);
  field.when(bucket.cosine.has_value(), "cosine", bucket.cosine);
  field.when(bucket.residual_norm.has_value(), "residual_norm", bucket.residual_norm);
}

void list_fields(JsonFields& field, RunEvent& line) {
  field("event", line.event);
  field.when(line.step >= 0, "step", line.step);
  if (line.event == "step") {
    field("epoch", line.epoch);
    field("samples", line.samples);
    field("loss", line.loss);
    field("rate", line.rate);
    field("gradient_norm", line.gradient_norm);
    field("step_ms", line.step_ms);
    field("exposed_comm_ms", line.exposed_comm_ms);
    field("data_wait_ms", line.data_wait_ms);
    field("wire_bytes", line.wire_bytes);
    field.when(line.staleness > 0, "staleness", line.staleness);
    field.when(line.asynchronous, "asynchronous", line.asynchronous);
    field.when(!line.sent, "sent", line.sent);
    field.when(!line.agreed, "agreed", line.agreed);
    field.when(!line.compression.empty(), "compression", line.compression);
  } else if (line.event == "evaluation") {
    field("eval", line.eval);
    field("best", line.best);
  } else if (line.event == "checkpoint") {
    field("path", line.path);
  } else if (line.event == "noise_scale") {
    field("noise_scale", line.noise_scale);
    field("gradient_square", line.gradient_square);
    field("gradient_variance", line.gradient_variance);
  } else if (line.event == "note") {
    field("text", line.text);
  }
  field.when(!std::isnan(line.seconds), "seconds", line.seconds);
  field.when(!std::isnan(line.elapsed_s), "elapsed_s", line.elapsed_s);
}

std::optional<RunSummary> read_summary(const std::string& directory) {
  const JsonFields::Json json = read_json_file(directory + "/summary.json");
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
  std::ifstream file(directory + "/metrics.jsonl");
  for (std::string text; std::getline(file, text);) {
    if (text.find(only) == std::string::npos) continue;  // saves parsing most lines of a long run
    RunEvent line;
    JsonFields::read(parse_json<JsonFields::Json>(text), line);
    if (only.empty() || line.event == only) use(line);
  }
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
  std::ifstream file(directory + "/config.yaml");
  return settings_in({std::istreambuf_iterator<char>(file), {}});
}

std::int64_t done_after(const std::string& directory) {
  const auto summary = read_summary(directory);
  return summary && summary->status == "done" ? summary->steps : -1;
}

std::int64_t samples_when_done(const std::string& directory) {
  const auto summary = read_summary(directory);
  return summary && summary->status == "done" ? summary->samples : -1;
}

std::string reached_by(const std::string& directory) {
  const auto summary = read_summary(directory);
  const bool reached = summary && summary->status == "done" && summary->target && summary->target->reached;
  return reached ? summary->target->until : "";
}

}  // namespace lockstep::trainer
