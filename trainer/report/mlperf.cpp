// mlperf.log: the keys of MLPerf's logging (github.com/mlcommons/logging) that a run knows by itself, so that
// its tools read times to accuracy. What a submission states besides, such as who submits, is for the user.
// A resumed run continues the log as one run, with the clock still running.
#include <algorithm>
#include <chrono>
#include <set>
#include <utility>

#include "core/json_text.h"
#include "core/system/log.h"
#include "job/files/line_file.h"
#include "job/files/line_reader.h"
#include "trainer/report/log_lines.h"
#include "trainer/report/sinks.h"

namespace lockstep::trainer {

namespace {

constexpr std::string_view kMllog = ":::MLLOG ";

std::int64_t time_ms(std::chrono::system_clock::time_point time = std::chrono::system_clock::now()) {
  return std::chrono::duration_cast<std::chrono::milliseconds>(time.time_since_epoch()).count();
}

const std::int64_t kProcessStartMs = time_ms();

class MlperfLog final : public RunLog {
 public:
  MlperfLog(const Options& /*options*/, const SinkContext& place)
      : path_(place.directory + "/mlperf.log"), data_opened_ms_(time_ms(place.data_opened)) {
    file_.open(path_);
  }

  void start(const RunFacts& facts) override {
    facts_ = facts;
    rewind();
    put_once("INTERVAL_START", "init_start", nullptr, kProcessStartMs);
    value("seed", facts.seed, data_opened_ms_);
    value("global_batch_size", facts.global_batch, data_opened_ms_);
    value("gradient_accumulation_steps", facts.microbatches_per_step / std::max(1, facts.ranks),
          data_opened_ms_);
    value("train_samples", facts.samples, data_opened_ms_);
    // MLPerf starts the clock before the data is touched.
    put_once("INTERVAL_END", "init_stop", nullptr, data_opened_ms_);
    put_once("INTERVAL_START", "run_start", nullptr, data_opened_ms_);
    if (!in_epoch_ && facts.first_step < facts.steps) open_epoch(facts.first_step);
  }
  void step(const StepRecord& record) override {
    const std::int64_t done = record.result.step + 1;
    if (done % facts_.steps_per_epoch != 0) return;
    close_epoch(done);
    if (done < facts_.steps) open_epoch(done);
  }
  void evaluation(std::int64_t step, const Evaluation& evaluation, bool /*best*/) override {
    const LogLine values = JsonFields::write(evaluation.values);
    const auto took = static_cast<std::int64_t>(1e3 * evaluation.seconds);
    put("INTERVAL_START", "eval_start", nullptr, place_of(step), time_ms() - took);
    put("POINT_IN_TIME", "eval_accuracy", values.begin().value(), place_of(step));
    put("INTERVAL_END", "eval_stop", nullptr, place_of(step));
    if (values.contains("samples")) value("eval_samples", static_cast<std::int64_t>(values.at("samples")));
  }
  void finish(const RunEnd& end) override {
    if (in_epoch_) close_epoch(end.steps);
    LogLine metadata = place_of(end.steps);
    metadata["status"] = end.status == "done" && (!end.target || end.target->reached) ? "success" : "aborted";
    put("INTERVAL_END", "run_stop", nullptr, metadata);
  }

 private:
  /// True for the events that ended the previous process, and for those after the checkpoint.
  [[nodiscard]] bool is_superseded(const std::string& key, const LogLine& event) const {
    if (key == "run_stop") return true;
    if (!event.contains("metadata") || !event["metadata"].contains("samples_count")) return false;
    const LogLine& samples = event["metadata"]["samples_count"];
    const std::int64_t resumed_at = facts_.samples_after(facts_.first_step);
    if (samples != resumed_at) return samples > resumed_at;
    return key == "epoch_start" || (key == "epoch_stop" && facts_.first_step % facts_.steps_per_epoch != 0);
  }
  /// Takes an existing log back to the step where this process starts. Lines that the user added are kept.
  void rewind() {
    std::string kept;
    const auto keep = [&](const TextLine& stored, std::size_t /*offset*/) {
      const std::string& line = stored.text;
      const auto event = parse_json<LogLine>(line.starts_with(kMllog) ? line.substr(kMllog.size()) : "");
      if (event.contains("key") && event["key"].is_string()) {
        const auto key = event["key"].get<std::string>();
        if (is_superseded(key, event)) return;
        logged_keys_.insert(key);
        if (key == "epoch_start" || key == "epoch_stop") in_epoch_ = key == "epoch_start";
      }
      kept += line + "\n";
    };
    if (for_each_line(path_, keep)) replace_text(path_, kept);
  }
  void put(const char* type, const char* key, const LogLine& value = nullptr,
           const LogLine& metadata = LogLine::object(), std::int64_t at_ms = time_ms()) {
    const LogLine line{{"namespace", ""}, {"time_ms", at_ms}, {"event_type", type},
                       {"key", key},      {"value", value},   {"metadata", metadata}};
    const std::string refusal = file_.put(std::string(kMllog) + line.dump());
    if (!refusal.empty() && !std::exchange(waits_, true))
      log::warn("cannot write {}: {}; buffering its lines until writing succeeds", path_, refusal);
  }
  void put_once(const char* type, const char* key, const LogLine& value, std::int64_t at_ms) {
    if (logged_keys_.insert(key).second) put(type, key, value, LogLine::object(), at_ms);
  }
  void value(const char* key, std::int64_t number, std::int64_t at_ms = time_ms()) {
    put_once("POINT_IN_TIME", key, number, at_ms);
  }
  /// Epochs count from 1, by what has been seen of them.
  [[nodiscard]] LogLine place_of(std::int64_t step) const {
    const std::int64_t epoch = (step + facts_.steps_per_epoch - 1) / facts_.steps_per_epoch;
    return {{"epoch_num", std::max<std::int64_t>(1, epoch)}, {"samples_count", facts_.samples_after(step)}};
  }
  void open_epoch(std::int64_t done) {
    LogLine place = place_of(done);
    place["epoch_num"] = done / facts_.steps_per_epoch + 1;
    put("INTERVAL_START", "epoch_start", nullptr, place);
    in_epoch_ = true;
  }
  void close_epoch(std::int64_t done) {
    put("INTERVAL_END", "epoch_stop", nullptr, place_of(done));
    in_epoch_ = false;
  }

  std::string path_;
  LineFile file_;
  RunFacts facts_;
  std::int64_t data_opened_ms_;
  std::set<std::string> logged_keys_;
  bool in_epoch_ = false, waits_ = false;
};

}  // namespace

const SinkRegistry::Row kMlperf{
    "mlperf", "MLPerf :::MLLOG lines in mlperf.log", {}, SinkRegistry::construct<MlperfLog>};

}  // namespace lockstep::trainer
