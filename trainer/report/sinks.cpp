#include "trainer/report/sinks.h"

#include <utility>

#include "core/text.h"
#include "job/report/tensorboard.h"
#include "trainer/report/log_lines.h"

namespace lockstep::trainer {

namespace {

class AllLogs final : public RunLog {
 public:
  explicit AllLogs(std::vector<std::unique_ptr<RunLog>> logs = {}) : logs_(std::move(logs)) {}
  void start(const RunFacts& facts) override { each(&RunLog::start, facts); }
  void step(const StepRecord& record) override { each(&RunLog::step, record); }
  void evaluation(std::int64_t step, const Evaluation& evaluation, bool best) override {
    each(&RunLog::evaluation, step, evaluation, best);
  }
  void statistic(std::int64_t step, const std::string& event, const NamedValues& values) override {
    each(&RunLog::statistic, step, event, values);
  }
  void checkpoint(std::int64_t step, const std::string& path, double seconds) override {
    each(&RunLog::checkpoint, step, path, seconds);
  }
  void note(std::string_view sentence) override { each(&RunLog::note, sentence); }
  void finish(const RunEnd& end) override { each(&RunLog::finish, end); }

 private:
  void each(auto event, const auto&... arguments) {
    for (const auto& log : logs_) (*log.*event)(arguments...);
  }
  std::vector<std::unique_ptr<RunLog>> logs_;
};

class TensorboardLog final : public RunLog {
 public:
  TensorboardLog(const Options& /*options*/, SinkContext place) : place_(std::move(place)) {}

  void start(const RunFacts& facts) override {
    facts_ = facts;
    file_.emplace(place_.directory, facts.first_step);
  }
  void step(const StepRecord& record) override {
    if (file_ && has_line(record.result.step, place_.log_every, facts_))
      file_->add(record.result.step + 1, "train/", JsonFields::write(step_line(record, facts_)));
  }
  void evaluation(std::int64_t step, const Evaluation& evaluation, bool /*best*/) override {
    statistic(step, "eval", evaluation.values);
  }
  void statistic(std::int64_t step, const std::string& event, const NamedValues& values) override {
    const std::string group = event == "noise_scale" ? "noise" : event;  // a released tag
    if (file_) file_->add(step, group + "/", JsonFields::write(values));
  }
  void finish(const RunEnd& /*end*/) override { file_.reset(); }

 private:
  SinkContext place_;
  RunFacts facts_;
  std::optional<EventFile> file_;
};

}  // namespace

const SinkRegistry::Row kTensorboard{"tensorboard",
                                     "TensorBoard event files in the run directory",
                                     {},
                                     SinkRegistry::construct<TensorboardLog>};

const SinkRegistry& sinks() {
  static const SinkRegistry::Row kRows[] = {kTensorboard, kMlperf};
  static const SinkRegistry kTable("sink", kRows);
  return kTable;
}

const Setting& sinks_setting() {
  const auto describe = [](const auto& row) {
    return std::string(row.name) + ", " + std::string(row.summary);
  };
  static const std::string kMeaning =
      "additional log formats (loggers): " + join_texts(sinks().rows(), "; ", describe);
  static const std::string kChoices = join_texts(sinks().rows(), "|", &SinkRegistry::Row::name);
  static const Setting kSetting{"sinks", SettingType::texts, "[]", kMeaning, kChoices};
  return kSetting;
}

std::unique_ptr<RunLog> make_silent_log() { return std::make_unique<AllLogs>(); }

std::unique_ptr<RunLog> with_sinks(std::unique_ptr<RunLog> first, const std::vector<std::string>& names,
                                   const SinkContext& place) {
  if (names.empty()) return first;
  std::vector<std::unique_ptr<RunLog>> logs;
  logs.push_back(std::move(first));
  for (const std::string& name : names) logs.push_back(sinks().create(name, {}, place));
  return std::make_unique<AllLogs>(std::move(logs));
}

}  // namespace lockstep::trainer
