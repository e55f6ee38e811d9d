#include "trainer/setup/tune.h"

#include <algorithm>
#include <array>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <optional>
#include <system_error>
#include <utility>
#include <vector>

#include "comm/compress/trial.h"
#include "core/device/backends.h"
#include "core/device/recording.h"
#include "core/device/stopwatch.h"
#include "core/json_text.h"
#include "core/system/input_file.h"
#include "core/tensor/state.h"
#include "job/files/run_file_names.h"
#include "trainer/setup/input_paths.h"

namespace lockstep::trainer {

namespace {

constexpr const char* kKey = "allreduce";
constexpr int kMostTrialSteps = 40;
constexpr const char* kRanks = "ranks";
constexpr const char* kRanksPerNode = "ranks_per_node";

/// Training passes that leave the model's running statistics unchanged.
class TrialPasses {
 public:
  explicit TrialPasses(const TuneRun& run)
      : run_(run),
        pass_(run.replica.pass(models::Mode::train, run.replica.store().values())),
        statistics_(make_array(run.replica.device(), Dtype::f32, run.replica.store().state().count)) {
    pass_.statistics = statistics_.span;
  }

  /// Of the next microbatch.
  void forward() {
    const Microbatch& batch = run_.loader.next();
    pass_.first_sample = batch.first_position;
    run_.replica.module().feed(batch, run_.compute);
    run_.replica.module().forward(pass_, run_.compute);
  }
  void backward(const std::function<void(int)>& completed = [](int) {}) {
    run_.replica.module().backward(pass_, completed, run_.compute);
  }

 private:
  const TuneRun& run_;
  models::Pass pass_;
  FlatArray statistics_;
};

/// Seconds of one microbatch's backward, the second of two: the first one warms caches and plans. On a device
/// where steps are recorded the second one is, too: its launches would not show in a step.
double backward_seconds(const TuneRun& run) {
  TrialPasses passes(run);
  const auto stopwatch = make_stopwatch(run.replica.device());
  double seconds = 0;
  for (int turn = 0; turn < 2; ++turn) {
    passes.forward();
    const auto backward = [&] { passes.backward(); };
    const auto recorded = run.records && turn > 0 ? record_work(run.compute, backward) : nullptr;
    stopwatch->start(run.compute);
    recorded != nullptr ? recorded->run(run.compute) : backward();
    stopwatch->stop(run.compute);
    run.compute.synchronize();
    seconds = stopwatch->seconds();
  }
  return run.control.maximum(seconds);
}

/// Whether a choice was made for as many ranks, placed alike. Older ones do not tell.
bool fits(const std::string& kept, const TuneRun& run) {
  const auto choice = parse_json(kept);
  if (!choice.contains(kRanks) || !choice.contains(kRanksPerNode)) return run.saved_ranks == run.world.size();
  return choice[kRanks] == run.world.size() && choice[kRanksPerNode] == run.ranks_per_node;
}

/// What the run chose before, from its directory or its checkpoint; "" where neither fits.
std::string remembered(const TuneRun& run, const StateReader& saved) {
  const std::string file = run.run_directory + "/" + kAllReduceFile;
  std::error_code unknown;
  std::string kept = std::filesystem::exists(file, unknown) ? read_file(file, comm::kChoiceFile) : "";
  if (!kept.empty() && fits(kept, run)) return kept;
  kept = saved.has(kKey) ? saved.text(kKey) : "";
  return !kept.empty() && fits(kept, run) ? kept : "";
}

comm::Choice choose(const TuneRun& run, const StateReader& saved, std::int64_t first_bucket_bytes) {
  const std::string kept =
      run.control.broadcast(run.resume && run.world.rank() == 0 ? remembered(run, saved) : "");
  if (!kept.empty()) return comm::choice_of(kept);
  const Options settings = run.config.part("allreduce");
  comm::TuneTask task;
  task.total_bytes = run.replica.store().layout().stored_count() * static_cast<std::int64_t>(sizeof(float));
  task.backward_s = backward_seconds(run);
  task.first_bucket_bytes = first_bucket_bytes;
  task.schedule = settings.text("schedule");
  task.bucket_bytes = static_cast<std::int64_t>(settings.real("bucket_mib") * (1 << 20));
  task.device = run.replica.device();
  task.device_model = backend_of(task.device).model(task.device);
  task.dtype = run.replica.store().gradients().dtype;
  task.transport = run.config.part_name("transport");
  if (const std::string given = run.config.part("transport").given_text(); !given.empty())
    task.transport += ":" + given;
  task.deadline_s = run.config.section("run").real("deadline_s");
  if (settings.boolean("cache")) task.cache_directory = cache_directory();
  return comm::autotune(run.world, task);
}

void take_least(const TuneRun& run, std::span<double> times) {
  run.control.reduce(times, [](double left, double right) { return std::min(left, right); });
}

/// Collective. Returns the costs of none, int8 and int4; int2 is safe only with a script's audit. It omits
/// int4 for Muon, which loses accuracy below 8 bits, and for the user's own optimizer, which may do so too.
std::vector<comm::LevelCost> level_costs(const TuneRun& run, comm::CompressionOptions options,
                                         bool has_own_optimizer) {
  const bool needs_8_bits = has_own_optimizer || run.config.untracked().part_name("optimizer") == "muon";
  const SlotLayout& layout = run.replica.store().layout();
  const int ranks = std::max(run.world.size(), 2);  // one rank sends nothing, and has no ratio
  std::vector<comm::LevelCost> levels(1);
  for (const char* name : std::span(comm::kAutoLevels).subspan(1, needs_8_bits ? 1 : 2)) {
    options.name = name, options.exact_steps = 0;  // the ratio of a step after the warm-up
    std::array cost_s{comm::compressor_cost(name, ranks, run.replica.device()).seconds_per_value};
    take_least(run, cost_s);
    levels.push_back({1 / comm::compression_ratio(layout, ranks, options),
                      cost_s[0] * static_cast<double>(layout.stored_count())});
  }
  return levels;
}

}  // namespace

bool chooses_schedule(const Config& config) { return config.untracked().part_name("allreduce") == "auto"; }

comm::Choice choose_schedule(const TuneRun& run, const StateReader& saved, std::int64_t first_bucket_bytes) {
  comm::Choice choice = choose(run, saved, first_bucket_bytes);
  run.log.note(comm::report_of(choice));
  if (run.world.rank() == 0)
    std::ofstream(run.run_directory + "/" + kAllReduceFile) << choice_text(choice, run);
  return choice;
}

comm::CompressorChoice choose_compressor(const TuneRun& run, const StepOptions& step,
                                         comm::Collectives& collectives, bool has_own_optimizer) {
  TrialPasses passes(run);
  const bool overlaps = step.overlap && step.sync.traits.payload == SyncTraits::Payload::gradients;
  const auto pass = [&](const std::function<void(int)>& completed) {
    passes.forward();
    overlaps ? passes.backward(completed) : passes.backward();
  };
  // Only the last pass before an exchange runs.
  const auto passes_per_exchange = static_cast<double>(step.microbatches * step.sync.period);
  std::optional<comm::TrialExchange> trial;
  std::vector<comm::LevelCost> levels(1);
  comm::AutoChoice choice;
  comm::AutoDecision decision;
  for (int steps = 0; !decision.is_steady && steps < kMostTrialSteps; ++steps) {
    if (!trial) {
      trial.emplace(comm::kAutoLevels.at(decision.level), run.replica.store().layout(), collectives,
                    step.exchange);
    }
    const comm::StepTime own = trial->step(pass, run.compute);
    std::array least{(own.step_s - own.wait_s) * passes_per_exchange, own.wait_s, own.hidden_s};
    take_least(run, least);
    choice.add(comm::StepTime{least[0] + least[1], least[1], least[2], own.last_share});
    const std::size_t level = decision.level;
    decision = choice.decide(levels);
    if (decision.probe_share > 0) {
      if (levels.size() == 1) levels = level_costs(run, step.exchange.compression, has_own_optimizer);
      const comm::LinkProbe probe = trial->probe(decision.probe_share, run.compute);
      std::array times{probe.latency_s, probe.bulk_s, probe.half_s};
      take_least(run, times);
      choice.add({times[0], times[1], times[2], probe.share, probe.is_largest, run.world.size()});
    }
    if (decision.level != level) trial.reset();
  }
  return {comm::kAutoLevels.at(decision.level), decision.note};
}

std::string choice_text(const comm::Choice& choice, const TuneRun& run) {
  auto json = parse_json(comm::text_of(choice));
  json[kRanks] = run.world.size();
  json[kRanksPerNode] = run.ranks_per_node;
  return json.dump();
}

void save_choice(StateWriter& shared, const std::string& choice) {
  if (!choice.empty()) shared.text(kKey, choice);
}

}  // namespace lockstep::trainer
