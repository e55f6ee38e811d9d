#include "trainer/report/log_lines.h"

#include <algorithm>
#include <cmath>

#include <spdlog/fmt/fmt.h>

namespace lockstep::trainer {

namespace {

/// What compression did to each bucket; the comparison with the true sum where one was made.
LogLine buckets_json(const std::vector<comm::BucketReport>& buckets, int ranks) {
  LogLine all = LogLine::array();
  for (const comm::BucketReport& bucket : buckets) {
    const double exact = 2.0 * (ranks - 1) / ranks * static_cast<double>(bucket.dense_bytes);
    LogLine line{{"bucket", bucket.bucket},
                 {"compressor", bucket.compressor},
                 {"wire_bytes", bucket.wire_bytes},
                 {"ratio", bucket.wire_bytes > 0 ? exact / static_cast<double>(bucket.wire_bytes) : 0.0},
                 {"encode_ms", 1e3 * bucket.times.encode_s},
                 {"wire_ms", 1e3 * bucket.times.wire_s},
                 {"decode_ms", 1e3 * bucket.times.decode_s},
                 {"exposed_ms", 1e3 * bucket.exposed_s}};
    if (bucket.sample != nullptr && bucket.sample->holds) {
      line["relative_error"] = json_number(bucket.sample->relative_error);
      line["cosine"] = json_number(bucket.sample->cosine);
      line["residual_norm"] = json_number(bucket.sample->residual_norm);
    }
    all.push_back(line);
  }
  return all;
}

}  // namespace

LogLine json_number(double value) {
  if (std::isfinite(value)) return value;
  return std::isnan(value) ? "nan" : value > 0 ? "inf" : "-inf";
}

bool has_line(std::int64_t step, std::int64_t log_every, const RunFacts& facts) {
  const std::int64_t done = step + 1;
  return done % log_every == 0 || done == facts.steps || done == facts.first_step + 1;
}

LogLine step_line(const StepRecord& record, const RunFacts& facts) {
  const StepResult& result = record.result;
  LogLine line{{"event", "step"},
               {"step", result.step + 1},
               {"epoch", static_cast<double>(result.step + 1) /
                             static_cast<double>(std::max<std::int64_t>(1, facts.steps_per_epoch))},
               {"samples", facts.samples_after(result.step + 1)},
               {"loss", json_number(result.loss)},
               {"rate", result.rate},
               {"gradient_norm", json_number(result.gradient_norm)},
               {"step_ms", 1e3 * record.seconds},
               {"exposed_comm_ms", 1e3 * result.exposed_comm_s},
               {"data_wait_ms", 1e3 * record.data_wait_s},
               {"wire_bytes", result.wire_bytes}};
  if (result.staleness > 0) line["staleness"] = result.staleness;
  if (result.uneven) line["asynchronous"] = true;
  if (!result.sent) line["sent"] = false;
  if (!result.agreed) line["agreed"] = false;
  if (!result.compressed.empty()) line["compression"] = buckets_json(result.compressed, facts.ranks);
  return line;
}

LogLine noise_line(std::int64_t step, const NoiseScale& scale) {
  return {{"event", "noise_scale"},
          {"step", step},
          {"noise_scale", json_number(scale.samples())},
          {"gradient_square", json_number(scale.gradient_square)},
          {"gradient_variance", json_number(scale.variance)}};
}

LogLine evaluation_line(std::int64_t step, const Evaluation& evaluation, bool best) {
  LogLine values = LogLine::object();
  for (const auto& [name, value] : evaluation.values) values[name] = json_number(value);
  return {{"event", "evaluation"},
          {"step", step},
          {"eval", values},
          {"best", best},
          {"seconds", evaluation.seconds}};
}

LogLine target_json(const TargetEnd& target, std::int64_t steps) {
  const SpentTime& spent = target.spent;
  LogLine line{{"until", target.text}, {"reached", target.reached}};
  if (!target.reached) return line;
  line["step"] = steps;
  line["seconds"] = spent.total();
  line["run_s"] = spent.total() - spent.start;
  line["parts"] = {{"start_s", spent.start},
                   {"data_s", spent.data},
                   {"steps_s", spent.steps},
                   {"evaluation_s", spent.evaluation},
                   {"saving_s", spent.saving}};
  return line;
}

std::string target_text(const TargetEnd& target) {
  if (!target.reached) return target.text + " was not reached";
  const SpentTime& spent = target.spent;
  return fmt::format(
      "{} reached in {:.1f} s: startup {:.1f}, data {:.1f}, steps {:.1f}, evaluation {:.1f}, saving {:.1f}; "
      "MLPerf time to train (without startup) {:.1f} s",
      target.text, spent.total(), spent.start, spent.data, spent.steps, spent.evaluation, spent.saving,
      spent.total() - spent.start);
}

}  // namespace lockstep::trainer
