// Under every rule and compressor, one rank saves after a failed transfer. Its checkpoint is compared with
// the replicas that an undisturbed run has at the same step, and is then resumed.
#include <gtest/gtest.h>

#include <array>
#include <cmath>
#include <filesystem>
#include <fstream>
#include <latch>
#include <map>
#include <regex>
#include <utility>

#include "comm/compress/compressor.h"
#include "job/files/manifest.h"
#include "tests/support/stored_weights.h"
#include "tests/support/thread_world.h"
#include "tests/trainer/checkpoint/outage.h"
#include "tests/trainer/recorded_run.h"
#include "trainer/checkpoint/checkpoint.h"
#include "trainer/checkpoint/checkpoint_folder.h"
#include "trainer/run/resume.h"
#include "trainer/sync/registry.h"

namespace lockstep::trainer::survivor_test {
namespace {

namespace fs = std::filesystem;
constexpr std::int64_t kSteps = 8;
/// Counted from step 3. Under a local rule, the first few carry the loss, and the following ones parameters.
constexpr std::array kFailedTransfers{7, 1, 17};

struct Case {
  Overrides settings;
  /// Steps between exchanges of parameters, during which a replica may be saved before it has merged them.
  std::int64_t period = kSteps;
  std::int64_t slack = 1;    ///< steps by which the checkpoint may be behind the fastest rank
  std::string kept = {};     ///< a scope of the rule or the compressor that must be saved
  std::int64_t overlap = 0;  ///< steps between sending parameters and merging them
  int ranks = 3;
  int failures = 3;

  [[nodiscard]] bool has(const std::string& text) const {
    return std::ranges::any_of(settings, [&](const auto& each) { return each.contains(text); });
  }
};

void PrintTo(const Case& row, std::ostream* out) { *out << testing::PrintToString(row.settings); }

std::vector<Case> cases() {
  const std::string int8 = "compress.name=int8", topk = "compress.name=topk", period = "sync.period=4";
  const std::string async = "sync={name: hybrid, period: 1, hybrid: {asynchronous: true, staleness: 1, ";
  std::vector<Case> rows{
      {{"compress.name=powersgd", "compress.powersgd.rank=1"}, kSteps, 1, "compression/powersgd"},
      {{"compress.name=onebit_adam", "optimizer.name=onebit_adam"}, kSteps, 1, "compression/moment", 0, 2},
      {{"compress.name=dgc", "optimizer.name=sgd"}, kSteps, 1, "compression/velocity", 0, 2},
      {{"sync.name=delayed", topk}, kSteps, 2, "", 0, 2},
      {{"sync.name=bounded_staleness"}, kSteps, 3},
      {{"sync.name=local_sgd", period, topk}, 4, 4},
      {{"sync.name=slowmo", period}, 4, 4, "sync/momentum"},
      {{"sync.name=easgd", period, int8}, 4, 4, "sync/centre"},
      {{"sync.name=adasum", period, int8}, 4, 4},
      {{"sync.name=diloco", period, int8}, 4, 4, "sync/anchor"},
      {{"sync.name=diloco", "sync.period=6", "sync.diloco={fragments: 2, delay: 1}", topk},
       3,
       3,
       "sync/momentum",
       1},
      {{"sync.name=gossip"}, kSteps, 3},
      {{"sync.name=gossip", int8}, kSteps, 3},
      {{"sync.name=hybrid", period, int8, "batch.global=8"}, 4, 4, "", 0, 4},
      {{async + "sizes: [1, 2]}}", "eval.every_steps=4"}, 1, 3},
      {{async + "sizes: [2, 1], servers: 1}}", int8, "eval.every_steps=4"}, 1, 3, "", 0, 4}};
  for (const auto& compressor : comm::compressors().rows()) {
    const std::string setting = "compress.name=" + std::string(compressor.name);
    if (compressor.name != "none" && compressor.name != "auto" &&
        std::ranges::none_of(rows, [&](const Case& row) { return row.settings.front() == setting; }))
      rows.push_back({.settings = {setting, "optimizer.name=sgd"}, .ranks = 2, .failures = 1});
  }
  return rows;
}

/// The weights, running statistics, optimizer state and EMA below `prefix`.
std::map<std::string, std::vector<std::byte>> replica_in(const StateMap& state, const std::string& prefix) {
  std::map<std::string, std::vector<std::byte>> tensors;
  for (const auto& [key, entry] : state.entries)
    for (const char* scope : {"model/", "optimizer/", "average/"})
      if (key.starts_with(prefix + scope)) tensors[key.substr(prefix.size())] = entry.bytes;
  return tensors;
}

void expect_no_garbage(const StateMap& state) {
  for (const auto& [key, entry] : state.entries) {
    if (entry.dtype != Dtype::f32) continue;
    const std::vector<float> values = StateReader(state).floats(key, entry.shape);
    EXPECT_TRUE(std::ranges::all_of(values, [](float value) { return std::abs(value) < 1e4F; })) << key;
    if (!key.starts_with("model/values/") || entry.shape.extents().size() < 2) continue;
    EXPECT_EQ(std::ranges::count(values, 0.0F), 0) << key;
  }
}

/// Whether the note is that of a checkpoint from the last exchange.
bool has_returned(const std::string& lost) { return lost.contains("last exchange"); }

class Survivor : public testing::TestWithParam<Case> {
 protected:
  Survivor() { write_tiny_images(scratch_.file("images.h5")); }

  [[nodiscard]] static Overrides settings(const Overrides& more = {}) {
    Overrides all{"train={steps: 8, ema: 0.5}",
                  "batch={global: 6, microbatch: 1}",
                  "allreduce.name=ring",
                  "optimizer.name=adamw",
                  "rate.peak=0.02",
                  "eval.microbatches=1",
                  "exchange={first_bucket_mib: 0.0001, bucket_mib: 0.0001}",
                  "compress={min_elements: 0, exact_steps: 1}",
                  "sync={delayed: {warmup_steps: 1}, bounded_staleness: {warmup_steps: 1}}"};
    all.insert(all.end(), GetParam().settings.begin(), GetParam().settings.end());
    all.insert(all.end(), more.begin(), more.end());
    return all;
  }

  /// Returns the last step that any rank logged. The failing rank reaches `run` through a link, which is
  /// removed if it is `killed`: it then neither saves nor takes part in the election.
  static std::int64_t train_with(const Config& config, Outage& outage, const std::string& run, bool killed) {
    const std::string link = run + "-link";
    fs::create_directory(run);
    fs::create_directory_symlink(run, link);
    if (killed) outage.before_failing = [link] { fs::remove(link); };
    std::vector<std::int64_t> done(static_cast<std::size_t>(GetParam().ranks));
    // Under a local rule, a replica can be a period behind, and would have nothing to save before its first
    // step.
    std::latch started(GetParam().ranks);
    const bool asynchronous = GetParam().has("asynchronous");
    Recorded record;
    record.on_step = [&](int rank, std::int64_t step) {
      if (std::exchange(done[static_cast<std::size_t>(rank)], step) == 0) started.count_down();
      if (step < 2 || (rank != outage.rank && !asynchronous)) return;
      if (!asynchronous) started.wait();
      outage.counting = true;
    };
    try {
      comm::run_ranks_as_threads(GetParam().ranks, [&](comm::World& threads) {
        FailingWorld world(threads, outage);
        RecordingLog log(record, world.rank());
        const bool fails = world.rank() == outage.rank;
        static_cast<void>(train(config, world, log,
                                {.run_directory = fails ? link : run, .failure = {.hand_over = [] {}}}));
      });
    } catch (const Error& error) {
      EXPECT_GT(outage.transfers, outage.transfer) << error.what();
    }
    return std::ranges::max(done);
  }

  /// Whether some rank of the undisturbed run had this replica after `step`.
  [[nodiscard]] bool is_undisturbed(const StateMap& saved, std::int64_t step) const {
    const std::string place = scratch_.file("calm") + "/" + checkpoint_name(step) + "/";
    if (replica_in(saved, "") == replica_in(read_state_file(place + kSharedFile), "")) return true;
    return std::ranges::any_of(complete_manifest(place).files, [&](const auto& file) {
      return replica_in(saved, "") == replica_in(read_state_file(place + file.first), "replica/");
    });
  }

  /// With one server, a group's replica holds every update up to the version of its own last one.
  static void expect_no_repeated_ticket(const std::string& run, const StateReader& saved, std::int64_t step) {
    const std::int64_t saver = saved.text(kLostKey).starts_with("rank 2") ? 1 : 0;
    const std::regex update(R"("group":(\d+),"first":(\d+),"steps":1,"versions":\[(\d+)\])");
    std::map<std::int64_t, std::int64_t> ends;  // by version
    std::int64_t received = -1;
    std::ifstream arrivals(run + "/arrivals.jsonl");
    for (std::string line; std::getline(arrivals, line);) {
      std::smatch found;
      if (line.contains("barrier")) {
        ends.clear();
        received = -1;
      }
      if (!std::regex_search(line, found, update)) continue;
      ends[std::stoll(found[3])] = std::stoll(found[2]) + (found[1] == "0" ? 4 : 2);
      if (std::stoll(found[1]) == saver) received = std::stoll(found[3]);
    }
    for (const auto& [version, end] : ends)
      EXPECT_TRUE(version > received || end <= step * 6 + saved.integer("sync/ahead")) << end;
  }

  /// Returns its note on what was lost.
  [[nodiscard]] std::string check_checkpoint(const std::string& run, std::int64_t step) const {
    const Case& row = GetParam();
    const std::string place = run + "/" + checkpoint_name(step) + "/";
    StateMap saved = read_state_file(place + kSharedFile);
    saved.entries.merge(read_state_file(place + rank_file(0)).entries);
    const StateReader reader(saved);
    expect_no_garbage(saved);
    EXPECT_TRUE(reader.scope(row.kept).any()) << row.kept;
    for (const char* scope : {"compression/residual", "compression/owner", "replica"})
      EXPECT_FALSE(reader.scope(scope).any()) << scope;
    if (row.has("servers")) expect_no_repeated_ticket(run, reader, step);
    if (has_returned(reader.text(kLostKey)) || (step % row.period > row.overlap && step < kSteps)) {
      EXPECT_TRUE(is_undisturbed(saved, step));
      EXPECT_FALSE(step > 1 && is_undisturbed(saved, step + 1));  // after step 1, delayed rules idle
    }
    return reader.text(kLostKey);
  }

  ScratchDirectory scratch_;
};

TEST_P(Survivor, saves_a_valid_replica_from_which_the_run_resumes) {
  const Case& row = GetParam();
  const Config config = tiny_config(scratch_.path(), "images", settings());
  Recorded record;
  fs::create_directory(scratch_.file("calm"));
  const Outcome calm = run_recorded(scratch_.path(), settings({"checkpoint={every_steps: 1, keep: 8}"}),
                                    row.ranks, {.run_directory = scratch_.file("calm")}, record);
  std::string rescued;
  for (int i = 0; i < row.failures; ++i) {
    Outage outage{.rank = (row.ranks - 1 + i) % row.ranks,
                  .transfer = kFailedTransfers.at(static_cast<std::size_t>(i)),
                  .garbage = 0x5c};
    SCOPED_TRACE("rank " + std::to_string(outage.rank) + ", transfer " + std::to_string(outage.transfer));
    const std::string run = scratch_.file(std::to_string(i));
    const bool killed = i == 1 || (outage.rank == 3 && row.has("servers"));
    const std::int64_t done = train_with(config, outage, run, killed);
    const std::int64_t step = newest_step(checkpoints_of(run)).value_or(0);
    const StateMap shared = step > 0 ? read_shared_state(run) : StateMap();
    const bool alone = shared.entries.contains(kLostKey);
    // Other ranks may complete an exchange that fails on the rank that saves.
    const bool returned = alone && has_returned(StateReader(shared).text(kLostKey));
    EXPECT_GE(step, done - row.slack - (returned ? row.period : 0));
    EXPECT_TRUE(alone || row.has("asynchronous"));  // whose groups may not have started, or be at a barrier
    if (!alone) continue;
    const std::string lost = check_checkpoint(run, step);
    EXPECT_NE(lost.starts_with("rank " + std::to_string(outage.rank)), killed) << lost;
    rescued = run;
  }
  ASSERT_FALSE(rescued.empty());
  const int ranks = row.kept.empty() ? row.ranks - 1 : row.ranks;
  const Outcome resumed =
      run_recorded(scratch_.path(), settings(), ranks, {.run_directory = rescued, .resume = true}, record);
  EXPECT_TRUE(record.noted("alone, so a run that resumes from it is no longer bitwise identical") ||
              (row.has("slowmo") && record.noted("when all replicas were equal")));
  EXPECT_EQ(resumed.end.steps, kSteps);
  EXPECT_LT(resumed.last_loss, calm.last_loss + 1);
}

INSTANTIATE_TEST_SUITE_P(Table, Survivor, testing::ValuesIn(cases()));

TEST(SurvivorTable, has_every_rule) {
  for (const auto& rule : synchronisers().rows()) {
    const auto uses_it = [&](const Case& row) { return row.has("sync.name=" + std::string(rule.name)); };
    EXPECT_TRUE(rule.name == "bulk" || std::ranges::any_of(cases(), uses_it)) << rule.name;
  }
}

}  // namespace
}  // namespace lockstep::trainer::survivor_test
