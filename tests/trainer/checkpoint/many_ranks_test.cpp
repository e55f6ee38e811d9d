// Checkpoints of many ranks: equal states share a file, ranks load only what they need, and savers that run
// at once or are killed leave the directory consistent.
#include <gtest/gtest.h>

#include <atomic>
#include <filesystem>
#include <fstream>
#include <nlohmann/json.hpp>
#include <set>
#include <thread>

#include "core/system/host_name.h"
#include "tests/support/compress/compress_rig.h"
#include "tests/support/scratch_directory.h"
#include "tests/support/thread_world.h"
#include "trainer/checkpoint/checkpoint_folder.h"
#include "trainer/checkpoint/partial_files.h"
#include "trainer/checkpoint/reshard.h"

namespace lockstep::trainer::many_ranks_test {
namespace {

namespace fs = std::filesystem;
using Names = std::set<std::string>;
using comm::compress::Rig;

void on_ranks(int ranks, const std::function<void(comm::Control&)>& body) {
  comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
    comm::Control control(comm::make_collectives(world.transport(60), comm::schedule_called("ring")));
    body(control);
  });
}

Names names_in(const fs::path& directory) {
  Names names;
  for (const auto& entry : fs::directory_iterator(directory)) names.insert(entry.path().filename());
  return names;
}

Checkpoint made(std::int64_t step, int own = 0) {
  Checkpoint checkpoint;
  checkpoint.step = step;
  StateWriter(checkpoint.mine).integer("own", own);
  return checkpoint;
}

auto contents(const StateMap& state) {
  std::map<std::string, std::vector<std::byte>> bytes;
  for (const auto& [key, entry] : state.entries) bytes[key] = entry.bytes;
  return bytes;
}

class ManyRanks : public testing::Test {
 protected:
  void save(const Checkpoint& checkpoint, comm::Control& control) const {
    static_cast<void>(save_checkpoint(scratch_.path(), checkpoint, {}, control));
  }
  void save_alone(std::int64_t step, const KeepRule& keep = {}) const {
    static_cast<void>(save_checkpoint_alone(scratch_.path(), made(step), keep, 77, 4096));
  }
  Checkpoint load(comm::Control& control) const {
    std::vector<std::string> notes;
    return load_latest_checkpoint(scratch_.path(), control, notes, outside_optimizer).value();
  }
  std::string latest() const { return fs::read_symlink(directory_ / "latest"); }

  ScratchDirectory scratch_;
  fs::path directory_ = checkpoints_of(scratch_.path());
};

TEST_F(ManyRanks, equal_states_share_a_file_and_an_unlisted_file_is_damage) {
  on_ranks(7, [&](comm::Control& control) {
    const int own = control.rank() % 5 == 0 ? control.rank() : -1;
    save(made(1, own), control);
    EXPECT_EQ(StateReader(load(control).mine).integer("own"), own);
  });
  const fs::path place = directory_ / "step-1";
  EXPECT_EQ(names_in(place), (Names{"manifest.json", "shared.h5", "rank-0.h5", "rank-1.h5", "rank-5.h5"}));
  const auto whole = nlohmann::json::parse(std::ifstream(place / "manifest.json"));
  std::vector<nlohmann::json> variants(5, whole);
  variants[0]["files"].erase(3);
  variants[1]["default_rank"] = 2;
  variants[2]["ranks"] = 5;
  variants[3]["version"] = 1;
  for (const auto& variant : variants) {
    std::ofstream(place / "manifest.json") << variant;
    EXPECT_EQ(is_intact(place), variant == whole) << variant;
  }
}

TEST_F(ManyRanks, one_survivor_writes_three_files) {
  save_alone(3);
  EXPECT_EQ(names_in(directory_ / "step-3").size(), 3U);
  on_ranks(3, [&](comm::Control& control) { EXPECT_EQ(load(control).ranks, 4096); });
}

TEST_F(ManyRanks, rank_reads_only_its_optimizer_shard) {
  on_ranks(5, [&](comm::Control& control) {
    Checkpoint checkpoint = made(1);
    const std::string name = std::to_string(control.rank());
    StateWriter(checkpoint.mine).floats("optimizer/m/" + name, {1}, std::vector{std::stof(name)});
    StateWriter(checkpoint.mine).integer("optimizer/count/" + name, control.rank());
    save(checkpoint, control);
  });
  on_ranks(2, [&](comm::Control& control) {
    Checkpoint checkpoint = load(control);
    const auto tensor = [](const char* name, std::int64_t count) {
      return std::vector{
          TensorPiece({.name = name, .shape = Shape{count}, .stored_count = count}, {0, count}, 0)};
    };
    index_optimizer_state(checkpoint, control);
    EXPECT_THROW(read_optimizer_shard(checkpoint, tensor("2", 2)), Error);
    read_optimizer_shard(checkpoint, tensor("3", 1));
    const StateReader state(checkpoint.shared, "optimizer");
    EXPECT_EQ(state.floats("m/3", {1})[0], 3);
    EXPECT_EQ(state.integer("count/4"), 4);
    EXPECT_TRUE(state.has("m/4"));
    EXPECT_THROW(static_cast<void>(state.floats("m/4", {1})), Error);
    read_whole_optimizer(checkpoint, tensor("4", 1), control);
    EXPECT_EQ(state.floats("m/4", {1})[0], 4);
  });
}

TEST_F(ManyRanks, merged_residuals_of_every_compressor_have_the_bits_of_carrying_each_rank) {
  using enum comm::MomentumKind;
  int carried = 0;
  for (const std::string& name : comm::compress::names()) {
    const auto kind = name == "ef_sign" ? average : name == "dgc" || name == "sign_vote" ? heavy_ball : none;
    const comm::compress::RigOptions options{.place = {.momentum_kind = kind}};
    std::vector<StateMap> saved(5);
    comm::run_ranks_as_threads(5, [&](comm::World& world) {
      Rig rig(world, name, options);
      for (int step = 0; step < 2; ++step) rig.step(step, 0.3f);
      Checkpoint checkpoint = made(1);
      StateWriter(checkpoint.mine, "compression")
          .all_of(saved[static_cast<std::size_t>(world.rank())] = rig.state());
      save(checkpoint, rig.control());
    });
    for (const int ranks : {1, 3, 6}) {
      comm::run_ranks_as_threads(ranks, [&](comm::World& world) {
        Rig each(world, name, options), once(world, name, options);
        for (const StateMap& state : saved) each.exchange().compression().carry(StateReader(state));
        if (ranks == 1 && contents(each.state()) != contents(once.state())) ++carried;
        const StateMap merged = merged_residuals(load(once.control()), once.control());
        once.exchange().compression().carry(StateReader(merged, "compression"));
        EXPECT_TRUE(contents(each.state()) == contents(once.state())) << name << " on " << ranks;
      });
    }
  }
  EXPECT_GE(carried, 8) << "there must be something to compare";
}

TEST_F(ManyRanks, late_saver_changes_no_link_unless_the_newer_checkpoint_is_damaged) {
  save_alone(8, {1, 8});
  save_alone(7, {1, 7});
  EXPECT_EQ(latest(), "step-8");
  EXPECT_EQ(fs::read_symlink(directory_ / "best"), "step-8");
  fs::resize_file(directory_ / "step-8/shared.h5", 5);
  save_alone(7);
  EXPECT_EQ(latest(), "step-7");
  save_alone(8);
  EXPECT_EQ(latest(), "step-8");
  EXPECT_TRUE(is_intact(directory_ / "step-8"));
}

/// Does what save_checkpoint_alone() does, without the lock, as on hosts that do not share locks.
TEST_F(ManyRanks, savers_of_equal_and_adjacent_steps_need_no_lock) {
  save_alone(100);
  fs::copy(directory_ / "step-100", scratch_.file("files"));
  for (int first = 101; first < 161; first += 3) {
    std::atomic<int> running{6};
    std::vector<std::jthread> savers;
    for (int saver = 0; saver < 6; ++saver) {
      savers.emplace_back([&, step = first + saver % 3] {
        const fs::path aside = directory_ / partial_name(step_name(step));
        fs::copy(scratch_.file("files"), aside);
        EXPECT_NO_THROW(publish(directory_, aside, step, ExistingCheckpoint::keep));
        if (advance_latest(directory_, step)) prune(directory_, {1, {}}, step);
        --running;
      });
    }
    for (std::string before; running > 0; std::this_thread::sleep_for(std::chrono::microseconds(20))) {
      const std::string now = latest();
      EXPECT_GE(now, std::exchange(before, now));
    }
    EXPECT_EQ(latest(), step_name(first + 2));
    EXPECT_TRUE(is_intact(directory_ / "latest"));
  }
}

TEST_F(ManyRanks, partial_directory_is_removed_only_when_its_writer_is_gone) {
  const std::string alive = partial_name("step-4"), remote = ".writing-step-4@other host@2147483647@a",
                    abandoned = remote + "b", killed = ".writing-step-4@" + this_host() + "@2147483647@a";
  const auto long_ago = fs::file_time_type::clock::now() - 2 * kAbandonedAfter;
  for (const std::string& name : {alive, remote, abandoned, killed}) {
    fs::create_directories(directory_ / name);
    std::ofstream(directory_ / name / "shared.h5") << "half";
    fs::last_write_time(directory_ / name, long_ago);
  }
  fs::last_write_time(directory_ / abandoned / "shared.h5", long_ago);
  save_alone(4);
  on_ranks(2, [&](comm::Control& control) {
    EXPECT_EQ(load(control).step, 4);
    save(made(5), control);
  });
  EXPECT_EQ(names_in(directory_), (Names{alive, remote, "latest", "step-4", "step-5"}));
}

TEST_F(ManyRanks, checkpoint_whose_replacement_was_interrupted_is_restored) {
  save_alone(4);
  fs::rename(directory_ / "step-4", directory_ / ".writing-replaced-step-4");
  on_ranks(2, [&](comm::Control& control) { EXPECT_EQ(load(control).step, 4); });
}

}  // namespace
}  // namespace lockstep::trainer::many_ranks_test
