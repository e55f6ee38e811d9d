// A run whose log is kept and may interfere: what happened at which step, and errors at will.
#pragma once

#include <cstdint>
#include <functional>
#include <string>
#include <string_view>
#include <vector>

#include "tests/support/thread_world.h"
#include "tests/support/tiny_run.h"

namespace lockstep::trainer {

/// Rank 0's log as lists. The hooks run on every rank, before anything is noted.
struct Recorded {
  std::vector<std::int64_t> evaluations, checkpoints;  ///< their steps
  std::vector<double> saves_s;                         ///< the durations of the checkpoints
  std::vector<std::string> notes;
  std::int64_t wire_bytes = 0;  ///< of the last step
  float gradient_norm = 0;      ///< likewise
  std::function<void(int rank, std::int64_t step)> on_step = {}, on_evaluation = {};
  std::function<void(const std::string&)> on_note = {};

  [[nodiscard]] bool noted(const std::string& words) const {
    for (const std::string& note : notes)
      if (note.find(words) != std::string::npos) return true;
    return false;
  }
};

class RecordingLog final : public RunLog {
 public:
  RecordingLog(Recorded& record, int rank) : record_(record), rank_(rank) {}
  void start(const RunFacts&) override {}
  void step(const StepRecord& step) override {
    if (record_.on_step) record_.on_step(rank_, step.result.step + 1);
    if (rank_ != 0) return;
    record_.wire_bytes = step.result.wire_bytes;
    record_.gradient_norm = step.result.gradient_norm;
  }
  void evaluation(std::int64_t step, const Evaluation&, bool) override {
    if (record_.on_evaluation) record_.on_evaluation(rank_, step);
    if (rank_ == 0) record_.evaluations.push_back(step);
  }
  void checkpoint(std::int64_t step, const std::string&, double seconds) override {
    if (rank_ != 0) return;
    record_.checkpoints.push_back(step);
    record_.saves_s.push_back(seconds);
  }
  void note(std::string_view sentence) override {
    if (rank_ != 0) return;
    record_.notes.emplace_back(sentence);
    if (record_.on_note) record_.on_note(record_.notes.back());
  }
  void finish(const RunEnd&) override {}

 private:
  Recorded& record_;
  int rank_;
};

/// Trains on the tiny images of folder `data`.
inline Outcome run_recorded(const std::string& data, const Overrides& overrides, int ranks,
                            const TrainingOptions& options, Recorded& record) {
  const Config config = tiny_config(data, "images", overrides);
  Outcome outcome;
  comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
    RecordingLog log(record, world.rank());
    const Outcome mine = train(config, world, log, options);
    if (world.rank() == 0) outcome = mine;
  });
  return outcome;
}

}  // namespace lockstep::trainer
