#include "trainer/report/log_lines.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>

namespace lockstep::trainer {

namespace {

/// What compression did to a bucket, and the comparison with the exact sum if one was made.
RunEvent::Bucket logged_bucket(const comm::BucketReport& bucket, int ranks) {
  const double exact = 2.0 * (ranks - 1) / ranks * static_cast<double>(bucket.dense_bytes);
  RunEvent::Bucket line{.bucket = bucket.bucket,
                        .compressor = bucket.compressor,
                        .wire_bytes = bucket.wire_bytes,
                        .ratio = bucket.wire_bytes > 0 ? exact / static_cast<double>(bucket.wire_bytes) : 0.0,
                        .encode_ms = 1e3 * bucket.times.encode_s,
                        .wire_ms = 1e3 * bucket.times.wire_s,
                        .decode_ms = 1e3 * bucket.times.decode_s,
                        .exposed_ms = 1e3 * bucket.exposed_s};
  if (bucket.sample == nullptr || !bucket.sample->holds) return line;
  line.relative_error = bucket.sample->relative_error;
  line.cosine = bucket.sample->cosine;
  line.residual_norm = bucket.sample->residual_norm;
  return line;
}

}  // namespace

bool has_line(std::int64_t step, std::int64_t log_every, const RunFacts& facts) {
  const std::int64_t done = step + 1;
  return done % log_every == 0 || done == facts.steps || done == facts.first_step + 1;
}

RunEvent step_line(const StepRecord& record, const RunFacts& facts) {
  const StepResult& result = record.result;
  RunEvent line{.event = "step",
                .step = result.step + 1,
                .epoch = static_cast<double>(result.step + 1) /
                         static_cast<double>(std::max<std::int64_t>(1, facts.steps_per_epoch)),
                .rate = result.rate,
                .step_ms = 1e3 * record.seconds,
                .exposed_comm_ms = 1e3 * result.exposed_comm_s,
                .data_wait_ms = 1e3 * record.data_wait_s,
                .loss = result.loss,
                .gradient_norm = result.gradient_norm,
                .samples = facts.samples_after(result.step + 1),
                .wire_bytes = result.wire_bytes,
                .staleness = result.staleness,
                .asynchronous = result.uneven,
                .sent = result.sent,
                .agreed = result.agreed,
                .bytes_pending = result.bytes_pending};
  for (const auto& bucket : result.compressed) line.compression.push_back(logged_bucket(bucket, facts.ranks));
  return line;
}

std::string model_text(const RunFacts& facts) {
  return fmt::format("{}, {} parameters, on {}", facts.model, facts.parameters, facts.device);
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
