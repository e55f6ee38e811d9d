// Stage-in on emulated nodes: every file is read once over all nodes, every node has it whole, and nothing
// stays.
#include <gtest/gtest.h>

#include <hdf5.h>

#include <atomic>
#include <filesystem>
#include <fstream>
#include <numeric>
#include <set>

#include "comm/worlds.h"
#include "data/hdf5/hdf5_file.h"
#include "data/hdf5/self_contained.h"
#include "job/files/file_broadcast.h"
#include "tests/support/refusal.h"
#include "tests/support/thread_world.h"
#include "tests/support/tiny_run.h"
#include "trainer/builtin/stage_in.h"

namespace lockstep::trainer::stage_in_test {
namespace {

namespace fs = std::filesystem;

std::string content(const std::string& file) {
  std::string text(fs::file_size(file), '\0');
  std::ifstream(file, std::ios::binary).read(text.data(), static_cast<std::streamsize>(text.size()));
  return text;
}

/// So many bytes that follow no period of a part.
void write_numbers(const std::string& file, std::int64_t count) {
  std::vector<std::int32_t> numbers(static_cast<std::size_t>(count));
  std::iota(numbers.begin(), numbers.end(), 7);
  auto made = data::Hdf5File::create(file);
  made.make_dataset("x", Dtype::i32, {count}).write_rows(0, count, flat(std::span(numbers)));
  made.close();
}

/// Bytes that this process asked the kernel for by read() and its kin.
std::int64_t bytes_asked_for() {
  std::ifstream in("/proc/self/io");
  std::string key;
  std::int64_t bytes = 0;
  in >> key >> bytes;
  return key == "rchar:" ? bytes : -1;
}

class StageInTest : public testing::Test {
 protected:
  StageInTest() {
    fs::create_directories(data());
    fs::create_directories(scratch());
    write_numbers(data() + "/a.h5", 5'000'001);  // 20 MB: three parts
    write_numbers(data() + "/b.h5", 3);
  }
  [[nodiscard]] std::string data() const { return folder_.path() + "/data"; }
  [[nodiscard]] std::string scratch() const { return folder_.path() + "/scratch"; }
  [[nodiscard]] Config config(const Overrides& overrides = {}) const {
    Overrides all{"data.files=['" + data() + "/*.h5']", "data.stage_in=" + scratch()};
    all.insert(all.end(), overrides.begin(), overrides.end());
    return tiny_config(data(), "images", all);
  }
  [[nodiscard]] std::int64_t size() const {
    return static_cast<std::int64_t>(fs::file_size(data() + "/a.h5") + fs::file_size(data() + "/b.h5"));
  }

 private:
  ScratchDirectory folder_;
};

class StageInNodes : public StageInTest, public testing::WithParamInterface<std::vector<int>> {};

TEST_P(StageInNodes, read_each_file_once_and_have_it_whole) {
  const comm::Topology topology(GetParam());
  const Config recipe = config();
  const std::string a = content(data() + "/a.h5"), b = content(data() + "/b.h5");
  const std::int64_t before = bytes_asked_for();
  std::atomic<std::int64_t> read = 0, asked = 0;
  std::vector<std::string> places(static_cast<std::size_t>(topology.ranks()));
  comm::run_ranks_as_threads(topology, [&](comm::World& world) {
    comm::Control together(comm::make_collectives(world.transport(60),
                                                  comm::schedules().create("recursive_doubling", Options())));
    StageIn staged(recipe, world);
    together.barrier();
    if (world.rank() == 0) asked = bytes_asked_for() - before;
    together.barrier();
    read += staged.bytes_read();
    const std::vector<std::string> files = staged.config().section("data").texts("files");
    places[static_cast<std::size_t>(world.rank())] = files.at(0);
    EXPECT_TRUE(content(files.at(0)) == a && content(files.at(1)) == b);
    staged.release();
  });
  EXPECT_EQ(read.load(), size());
  const std::size_t copies = std::set<std::string>(places.begin(), places.end()).size();
  EXPECT_EQ(copies, static_cast<std::size_t>(topology.nodes())) << "ranks of a node share one";
  // As the kernel counts: the files once, and each node's copy once, to verify it. Headers of HDF5 are small.
  const std::int64_t expected = size() * (1 + topology.nodes());
  EXPECT_GE(asked.load(), expected);
  EXPECT_LT(asked.load(), expected + 200'000);
  EXPECT_TRUE(fs::is_empty(scratch()));
}

INSTANTIATE_TEST_SUITE_P(Topologies, StageInNodes,
                         testing::Values(std::vector{0}, std::vector{0, 0}, std::vector{0, 1},
                                         std::vector{0, 1, 0, 1, 2}, std::vector{0, 1, 2, 3, 4, 5, 6}),
                         [](const auto& each) {
                           return "ranks_" + std::to_string(each.param.size()) + "_case_" +
                                  std::to_string(each.index);
                         });

TEST_F(StageInTest, node_without_copies_forwards_many_small_files) {
  std::vector<SourceFile> sources;
  std::vector<ScratchFiles::File> files;
  for (std::int64_t i = 0; i < 1100; ++i) {  // three parts
    sources.push_back({data() + "/" + std::to_string(i), i});
    files.push_back({"class" + std::to_string(i % 3) + "/" + std::to_string(i), i});
    std::ofstream(sources.back().path) << std::string(static_cast<std::size_t>(i), static_cast<char>(i));
  }
  comm::run_ranks_as_threads(comm::Topology(std::vector{0, 1, 2}), [&](comm::World& world) {
    if (world.rank() == 1) {
      EXPECT_GT(broadcast_files(sources, nullptr, world, 60).bytes_read, 0);
      return;
    }
    ScratchFiles copies(scratch(), files, ScratchFiles::Names::tree);
    EXPECT_EQ(broadcast_files(sources, &copies, world, 60).failure, "");
    const std::string folder = copies.link_files();
    for (std::size_t i = 0; i < files.size(); ++i)
      EXPECT_EQ(content(folder + "/" + files[i].name), content(sources[i].path));
  });
  EXPECT_TRUE(fs::is_empty(scratch()));
}

/// Passes everything on, but turns one bit of large messages that come in.
class FaultyTransport final : public comm::Transport {
 public:
  explicit FaultyTransport(std::unique_ptr<comm::Transport> real) : real_(std::move(real)) {}
  [[nodiscard]] int rank() const noexcept override { return real_->rank(); }
  [[nodiscard]] int size() const noexcept override { return real_->size(); }
  [[nodiscard]] comm::Topology topology() const override { return real_->topology(); }
  void transfer(std::span<const comm::Send> sends, std::span<const comm::Recv> receives,
                const comm::Operation& operation, Stream& stream) override {
    real_->transfer(sends, receives, operation, stream);
    for (const comm::Recv& receive : receives)
      if (receive.data.bytes() > 1'000'000)
        stream.host([data = receive.data] { *data.at(12'345) ^= std::byte{1}; });
  }
  [[nodiscard]] std::unique_ptr<Transport> duplicate() override { return real_->duplicate(); }
  [[nodiscard]] comm::Traffic traffic() const noexcept override { return real_->traffic(); }

 private:
  std::unique_ptr<comm::Transport> real_;
};

class FaultyWorld final : public comm::World {
 public:
  explicit FaultyWorld(comm::World& real) : real_(real) {}
  [[nodiscard]] int rank() const noexcept override { return real_.rank(); }
  [[nodiscard]] int size() const noexcept override { return real_.size(); }
  [[nodiscard]] int local_rank() const noexcept override { return real_.local_rank(); }
  [[nodiscard]] int local_size() const noexcept override { return real_.local_size(); }
  [[nodiscard]] int processors() const noexcept override { return real_.processors(); }
  [[nodiscard]] std::string host() const override { return real_.host(); }
  [[nodiscard]] std::unique_ptr<comm::Transport> transport(double deadline_s) override {
    return std::make_unique<FaultyTransport>(real_.transport(deadline_s));
  }
  [[nodiscard]] std::string description() const override { return "faulty"; }

 private:
  comm::World& real_;
};

TEST_F(StageInTest, turned_bit_is_found_and_nothing_stays) {
  const Config recipe = config();
  expect_error(Fault::data, {"copy of", "a.h5", "differs"}, [&] {
    comm::run_ranks_as_threads(comm::Topology(std::vector{0, 1}), [&](comm::World& world) {
      FaultyWorld faulty(world);
      StageIn staged(recipe, faulty);
    });
  });
  EXPECT_TRUE(fs::is_empty(scratch()));
}

TEST_F(StageInTest, bad_copy_can_be_reported_without_ending_the_broadcast) {
  const std::vector<SourceFile> sources{
      {data() + "/a.h5", static_cast<std::int64_t>(fs::file_size(data() + "/a.h5"))}};
  comm::run_ranks_as_threads(comm::Topology(std::vector{0, 1}), [&](comm::World& world) {
    FaultyWorld faulty(world);
    const ScratchFiles copies(scratch(), {{"a.h5", sources[0].bytes}}, ScratchFiles::Names::tree);
    const std::string failure =
        broadcast_files(sources, &copies, world.rank() == 1 ? faulty : world, 60, OnBadCopy::report).failure;
    EXPECT_EQ(failure.contains("differs"), world.rank() == 1) << failure;
  });
}

TEST_F(StageInTest, place_without_room_or_that_is_missing_is_refused) {
  expect_error(Fault::data, {"free space", "1.0 EiB"}, [&] {
    ScratchFiles files(scratch(), {{"huge.h5", 1LL << 60}});
  });
  expect_error(Fault::data, {"No such file"}, [&] {
    ScratchFiles files(scratch() + "/missing", {{"x.h5", 1}});
  });
  EXPECT_TRUE(fs::is_empty(scratch()));
}

TEST_F(StageInTest, file_that_shows_others_is_refused) {
  EXPECT_EQ(data::find_external_object(data() + "/a.h5"), "");
  const hid_t file = H5Fcreate((data() + "/c.h5").c_str(), H5F_ACC_TRUNC, H5P_DEFAULT, H5P_DEFAULT);
  H5Lcreate_external("a.h5", "/x", file, "far", H5P_DEFAULT, H5P_DEFAULT);
  H5Fclose(file);
  EXPECT_EQ(data::find_external_object(data() + "/c.h5"), "/far");
  const auto world = comm::make_self_world();
  expect_error(Fault::data, {"data.stage_in", "c.h5", "/far"}, [&] { StageIn staged(config(), *world); });
}

TEST_F(StageInTest, training_on_copies_is_the_same_training) {
  const ScratchDirectory plain, staged, place;
  write_tiny_images(data() + "/images.h5");
  const Config own = tiny_config(data(), "images", {"train.steps=12"});
  const Config copied = tiny_config(data(), "images", {"train.steps=12", "data.stage_in=" + place.path()});
  const Outcome one = run_tiny(own, 2, {.run_directory = plain.path()});
  const Outcome other = run_tiny(copied, 2, {.run_directory = staged.path()});
  EXPECT_EQ(hashes_of(one), hashes_of(other));
  EXPECT_TRUE(fs::is_empty(place.path()));
}

}  // namespace
}  // namespace lockstep::trainer::stage_in_test
