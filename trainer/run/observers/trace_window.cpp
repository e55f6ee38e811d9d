#include "trainer/run/observers/trace_window.h"

#include <algorithm>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>
#include <optional>

namespace lockstep::trainer {

namespace {

using Json = nlohmann::ordered_json;

Json name_event(const char* what, int rank, std::size_t track, const std::string& name) {
  return {{"ph", "M"}, {"name", what}, {"pid", rank}, {"tid", track}, {"args", {{"name", name}}}};
}

Json span_event(const TracedSpan& span, int rank, std::size_t track) {
  Json arguments{{"step", span.step}};
  if (span.bytes > 0) arguments["bytes"] = span.bytes;
  return {{"ph", "X"},
          {"name", span.name},
          {"cat", span.track},
          {"pid", rank},
          {"tid", track},
          {"ts", 1e6 * span.begin_s},
          {"dur", 1e6 * (span.end_s - span.begin_s)},
          {"args", arguments}};
}

class TraceWindow final : public StepObserver {
 public:
  explicit TraceWindow(RunContext& run) : run_(run) {
    const Options settings = run.config.section("run");
    const std::int64_t traced = settings.integer("trace_steps"), steps = run.plan.steps;
    from_ = settings.used_if(traced > 0, "run.trace_steps is 0").integer("trace_from");
    if (from_ >= steps) from_ = std::max<std::int64_t>(0, steps - traced);
    to_ = std::min(steps, from_ + traced);
  }

  void before_step(std::int64_t step, double /*load*/) override {
    if (trace_ && step >= to_) {
      run_.engine->set_trace(nullptr);
      if (run_.engine->in_flight() == 0) write();
    } else if (!trace_ && step >= from_ && step < to_) {
      run_.compute->synchronize();
      if (run_.engine->asynchronous() == nullptr) run_.control.barrier();  // aligns the ranks' timelines
      run_.engine->set_trace(&trace_.emplace(*run_.compute));
    }
  }
  void after_step(const StepResult& /*result*/, double /*seconds*/) override {
    if (run_.progress.done >= to_) write();
  }
  void finish(RunEnd& /*end*/) override {
    write();
    const auto file = [&](int rank) { return file_of(rank); };
    run_.note(collect_files(run_.disks, file(run_.world.rank()), file, run_.control));
  }

 private:
  [[nodiscard]] std::filesystem::path file_of(int rank) const {
    return run_.options.run_directory + "/trace/rank-" + std::to_string(rank) + ".json";
  }

  void write() {
    if (!trace_) return;
    run_.engine->set_trace(nullptr);
    const int rank = run_.world.rank();
    const std::filesystem::path file = file_of(rank);
    std::error_code ignored;
    std::filesystem::create_directories(file.parent_path(), ignored);
    if ((std::ofstream(file) << trace_text(trace_->spans(), rank)).flush())
      run_.note("trace written: open " + file.string() + " in https://ui.perfetto.dev or chrome://tracing");
    else
      run_.note("the trace could not be written to '" + file.string() + "'");
    trace_.reset();
    from_ = to_;  // an asynchronous rule may repeat step numbers
  }

  RunContext& run_;
  std::int64_t from_, to_;
  std::optional<Trace> trace_;
};

}  // namespace

std::string trace_text(const std::vector<TracedSpan>& spans, int rank) {
  std::vector<std::string> tracks;
  Json events = Json::array({name_event("process_name", rank, 0, "rank " + std::to_string(rank))});
  for (const TracedSpan& span : spans) {
    const auto known = std::find(tracks.begin(), tracks.end(), span.track);
    const auto track = static_cast<std::size_t>(known - tracks.begin());
    if (known == tracks.end()) {
      tracks.push_back(span.track);
      events.push_back(name_event("thread_name", rank, track, span.track));
    }
    events.push_back(span_event(span, rank, track));
  }
  return Json{{"traceEvents", events}, {"displayTimeUnit", "ms"}}.dump();
}

std::unique_ptr<StepObserver> make_trace_window(RunContext& run) {
  return std::make_unique<TraceWindow>(run);
}

}  // namespace lockstep::trainer
