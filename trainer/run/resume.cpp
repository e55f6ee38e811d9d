#include "trainer/run/resume.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <filesystem>
#include <utility>

#include "core/hash.h"
#include "job/files/manifest.h"
#include "job/files/run_file_names.h"
#include "job/report/run_files.h"
#include "trainer/checkpoint/reshard.h"
#include "trainer/metric/evaluate.h"
#include "trainer/metric/target.h"
#include "trainer/optim/rate_schedule.h"
#include "trainer/run/state_kinds.h"
#include "trainer/run/step_engine.h"
#include "trainer/setup/resume_policy.h"

namespace lockstep::trainer {

namespace {

constexpr auto kBatching = "batching";
constexpr auto kAheadKey = "sync/ahead";

/// The config of the run's last start; none if it is gone, or of another version.
std::optional<Config> stored_config(const Config& config, const std::string& run_directory) {
  try {
    return Config::load(run_directory + "/" + kConfigFile, {}, config.schema());
  } catch (const Error&) {
    return std::nullopt;
  }
}

/// Collective. The same, read by rank 0 only.
std::optional<Config> stored_config(const Config& config, const std::string& run_directory,
                                    comm::Control& control) {
  const auto read = control.rank() == 0 ? stored_config(config, run_directory) : std::nullopt;
  const std::string text = control.broadcast(read ? read->resolved() : "");
  if (text.empty()) return std::nullopt;
  return Config::parse(text, kConfigFile, {}, config.schema());
}

/// Lists the changed settings, and what each change does unless it simply applies.
void note_changes(const Config& config, const Config& before, std::vector<std::string>& notes) {
  const std::size_t list = notes.size();
  notes.emplace_back(
      "the configuration differs from the one that wrote the checkpoint; resuming with the new settings");
  const char* separator = ": ";
  for (const std::string& change : changed_settings(config, before)) {
    notes[list] += std::exchange(separator, "; ") + change;
    const std::string key = change.substr(0, change.find(' '));
    const ResumePolicy& policy = resume_policy(key);
    if (&policy != &resume_policies().back())
      notes.push_back(fmt::format("{} changed: {}", key, policy.effect));
  }
}

/// What an older checkpoint does not state follows from the config and the ranks that wrote it.
ResumePoint resume_point(const StateReader& shared, int ranks, const Config& written_by,
                         const Config& config) {
  const Options batch = written_by.section("batch");
  const auto value = [&](const char* scope, const char* key, std::int64_t setting, std::int64_t otherwise) {
    const StateReader saved = shared.scope(scope);
    return saved.has(key) ? saved.integer(key) : setting > 0 ? setting : otherwise;
  };
  const std::int64_t per_rank = value(kBatching, "per_rank", batch.integer("per_rank"), 0);
  const std::int64_t global = value("progress", "global_batch", batch.integer("global"), per_rank * ranks);
  const auto is_kept = [now = config.untracked(), &written_by](const char* kind) {
    return now.part_name(kind) == written_by.untracked().part_name(kind);
  };
  ResumePoint point{{global, value(kBatching, "microbatch", batch.integer("microbatch"), global / ranks)},
                    per_rank,
                    saved_kind(shared, "optimizer")};
  if (!is_kept("allreduce") || !is_kept("compress")) return point;
  if (shared.has(kPlacementKey)) {
    const std::vector<std::int64_t> nodes = shared.integers(kPlacementKey);
    point.placement = comm::Topology(std::vector<int>(nodes.begin(), nodes.end()));
  } else {
    point.unstaged_ranks = ranks;
  }
  return point;
}

/// The rate of the last of `steps` steps under the config of the run's last start; none when that is gone.
std::optional<double> last_rate(const Config& config, const std::string& run_directory,
                                std::int64_t global_batch, std::int64_t steps) {
  const auto before = stored_config(config, run_directory);
  if (!before) return std::nullopt;
  return make_rate(*before, global_batch, steps).at(steps - 1);
}

}  // namespace

void save_batching(StateWriter& shared, const Config& config, const BatchPlan& plan, std::int64_t samples) {
  StateWriter batching = shared.scope(kBatching);
  batching.integer("per_rank", config.section("batch").integer("per_rank"));
  batching.integer("microbatch", plan.microbatch);
  batching.integer("samples", samples);
}

std::string samples_text(const Checkpoint& checkpoint, std::int64_t samples) {
  const StateReader batching = StateReader(checkpoint.shared).scope(kBatching);
  if (!batching.any() || batching.integer("samples") == samples) return "";
  return fmt::format(
      "the training set had {} samples when the checkpoint was written and has {} now, which changes the "
      "length and order of epochs; check that data.files finds the intended files",
      batching.integer("samples"), samples);
}

std::string unseen_text(const Config& config, const std::string& run_directory, const BatchPlan& plan) {
  const RunSummary summary = summary_when_done(run_directory);
  const std::int64_t seen = summary.samples, wanted = plan.steps * plan.global;
  if (config.section("train").real("epochs") <= 0 || seen < 0 || seen >= wanted) return "";
  const std::int64_t left = (wanted - seen + plan.global - 1) / plan.global;
  return fmt::format(
      "the run trained on {} of {} samples: earlier steps used a global batch below {}, but epochs are "
      "counted at the current size; to train on the rest, resume with --set train.epochs=0 --set "
      "train.steps={}",
      seen, wanted, plan.global, summary.steps + left);
}

std::string longer_text(const Config& config, const std::string& run_directory, const BatchPlan& plan,
                        std::int64_t done) {
  if (summary_when_done(run_directory).steps != done || plan.steps <= done) return "";
  const double next = make_rate(config, plan.global, plan.steps).at(done);
  const std::optional<double> last = last_rate(config, run_directory, plan.global, done);
  return fmt::format(
      "extending the finished run from {} to {} steps: the learning rate follows the schedule of the longer "
      "run, {:.3g} in the next step{}",
      done, plan.steps, next, last ? fmt::format(" (previously {:.3g})", *last) : "");
}

SavedRun find_saved_run(const Config& config, const std::string& run_directory, comm::Control& control,
                        const Disks& disks) {
  SavedRun run;
  try {
    run.checkpoint = load_latest_checkpoint(run_directory, control, run.notes, outside_optimizer, disks);
  } catch (const Error& error) {
    if (error.fault() != Fault::checkpoint) throw;
    run.failure = std::current_exception();
  }
  if (!run.checkpoint) return run;
  Checkpoint& found = *run.checkpoint;
  const std::optional<Config> before = stored_config(config, run_directory, control);
  // The fingerprint also changes when a release adds a setting.
  if (found.fingerprint != hash_text(config.fingerprint()) &&
      (!before || !changed_settings(config, *before).empty()))
    note_changes(config, before.value_or(config), run.notes);
  add_missing_kinds(found.shared, before);
  run.point = resume_point(StateReader(found.shared), found.ranks, before.value_or(config), config);
  index_optimizer_state(found, control);
  return run;
}

std::optional<ResumePoint> resume_point_in(const Config& config, const std::string& run_directory) {
  try {
    const std::filesystem::path file = shared_state_file(run_directory);
    StateMap shared = read_state_file(file.string(), outside_optimizer);
    const std::optional<Config> before = stored_config(config, run_directory);
    add_missing_kinds(shared, before);
    return resume_point(StateReader(shared), complete_manifest(file.parent_path()).ranks,
                        before.value_or(config), config);
  } catch (const Error&) {
    return std::nullopt;
  }
}

UsedAhead used_ahead(const Checkpoint& checkpoint) {
  const StateReader shared(checkpoint.shared);
  if (!shared.has(kAheadKey)) return {};
  return {shared.integer(kAheadKey), std::max<std::int64_t>(shared.integer("sync/per_step"), 1)};
}

std::int64_t first_unused_step(const Checkpoint& checkpoint, const UsedAhead& ahead, const SyncTraits& rule,
                               std::int64_t steps) {
  if (rule.asynchronous && StateReader(checkpoint.shared).has(kAheadKey)) return checkpoint.step;
  const std::int64_t begun = data::steps_of(ahead.microbatches, ahead.per_step, data::Tail::wrap);
  return std::max(checkpoint.step, std::min(checkpoint.step + begun, steps));
}

std::string ahead_text(const UsedAhead& ahead, std::int64_t saved, std::int64_t first) {
  return fmt::format(
      "the asynchronous groups had already trained on {} microbatch(es) beyond step {}: resuming after step "
      "{}, so that no sample is used twice; {} microbatch(es) are skipped",
      ahead.microbatches, saved, first,
      std::max<std::int64_t>((first - saved) * ahead.per_step - ahead.microbatches, 0));
}

std::string read_optimizer_state(Checkpoint& checkpoint, const Optimizer& optimizer, comm::Control& control) {
  if (optimizer.sharded()) {
    read_optimizer_shard(checkpoint, optimizer.pieces());
  } else {
    read_whole_optimizer(checkpoint, optimizer.pieces(), control);
  }
  // All ranks decide together, because the ranks of a replica must apply the same update.
  const StateReader replica(checkpoint.mine, kReplicaScope);
  const bool fits = !replica.any() || has_pieces(replica.scope("optimizer"), checkpoint, optimizer.pieces());
  if (!control.any(!fits)) return "";
  const std::string own = kReplicaScope + std::string("/optimizer/");
  std::erase_if(checkpoint.mine.entries, [&](const auto& entry) { return entry.first.starts_with(own); });
  return "every replica resumes from the averaged optimizer state, because the optimizer's shards changed";
}

std::string load_residuals(const Checkpoint& checkpoint, comm::Compression& compression,
                           comm::Control& control) {
  constexpr auto kScope = "compression";
  const bool fits = compression.load(StateReader(checkpoint.mine).scope(kScope));
  const bool all_fit = !control.any(!fits);
  if (compression.options().point_to_point && StateReader(checkpoint.mine).scope(kScope).any())
    return "compression residuals start at zero: the saved ones belong to an all-reduce";
  if (all_fit) return "";
  const StateMap merged = merged_residuals(checkpoint, control);
  const StateReader saved = StateReader(merged).scope(kScope);
  compression.carry(saved);
  if (compression.other_units(saved))
    return "compression residuals start at zero: the saved ones are in the units of a different compressor";
  if (!saved.any()) return "the checkpoint has no compression residuals: they start at zero";
  return "compression residuals were carried over from " + std::to_string(checkpoint.ranks) +
         " rank(s): every rank starts from their mean";
}

std::string load_replicas(const Checkpoint& checkpoint, StepEngine& engine, int ranks) {
  const bool own = engine.load_own(StateReader(checkpoint.mine));
  const bool as_many = checkpoint.ranks == ranks;
  if (!own && as_many && StateReader(checkpoint.mine).scope(kReplicaScope).any())
    return "every rank resumes from the checkpoint's synchronised model, because the groups changed";
  if (own || as_many || engine.ranks_alike()) return "";
  return "every rank resumes from the checkpoint's synchronised model, because the number of ranks changed";
}

}  // namespace lockstep::trainer
