// HDF5 files whose bytes are damaged, or whose structure no writer of ours makes: right data or an error that
// names the file; never a crash, an endless walk or memory by the gigabyte.
#include <algorithm>
#include <fstream>
#include <iterator>

#include <gtest/gtest.h>

#include "core/random.h"
#include "data/import/info.h"
#include "hdf5_raw.h"
#include "tests/support/refusal.h"

namespace lockstep::data::damaged_hdf5_test {
namespace {

std::vector<std::string> paths_of(const std::vector<Hdf5Group>& groups) {
  std::vector<std::string> paths;
  for (const auto& group : groups)
    paths.push_back(group.path + (group.same_as.empty() ? "" : " = " + group.same_as));
  return paths;
}

TEST(Hdf5Walk, groups_that_contain_themselves_are_met_once) {
  const TemporaryFolder folder;
  RawFile raw(folder.file("a.h5"));
  for (const char* name : {"/a", "/a/b", "/c"})
    EXPECT_TRUE(owned(H5Gcreate2(raw.id(), name, H5P_DEFAULT, H5P_DEFAULT, H5P_DEFAULT), H5Gclose).valid());
  H5Lcreate_hard(raw.id(), "/", raw.id(), "/a/b/top", H5P_DEFAULT, H5P_DEFAULT);
  H5Lcreate_soft("/a", raw.id(), "/c/soft", H5P_DEFAULT, H5P_DEFAULT);
  H5Lcreate_soft("/nowhere", raw.id(), "/c/dangling", H5P_DEFAULT, H5P_DEFAULT);
  const auto file = raw.reopen();
  EXPECT_EQ(paths_of(file.walk()),
            (std::vector<std::string>{"/", "/a", "/a/b", "/a/b/top = /", "/c", "/c/soft = /a"}));
  EXPECT_NE(describe_file(folder.file("a.h5")).find("/a/b/top/  the same group as /\n"), std::string::npos);
}

TEST(Hdf5Walk, ends_where_nobody_nests_deeper) {
  const TemporaryFolder folder;
  auto file = Hdf5File::create(folder.file("a.h5"));
  std::string path;
  for (int depth = 0; depth < 100; ++depth) file.make_group(path += "/g");
  EXPECT_EQ(file.walk().size(), 33U);
}

TEST(Hdf5Extent, sizes_that_were_announced_but_never_written_are_refused) {
  const TemporaryFolder folder;
  RawFile raw(folder.file("a.h5"));
  const hsize_t huge = 3'000'000'000;
  static_cast<void>(raw.make("rows", H5T_IEEE_F32LE, {huge, 4}, chunks({1, 4})));
  static_cast<void>(raw.make("row", H5T_STD_U8LE, {1, huge}, chunks({1, 1000})));
  static_cast<void>(raw.make("late", H5T_STD_U8LE, {huge}));
  static_cast<void>(raw.make("small", H5T_STD_U8LE, {1'000'000}));
  const auto file = raw.reopen();
  for (const char* name : {"/rows", "/row", "/late"})
    expect_error(Fault::data, {"a.h5:" + std::string(name), "of which 0 were ever written"},
                 [&] { static_cast<void>(file.dataset(name)); });
  EXPECT_EQ(file.dataset("/small").storage().shape, Shape{1'000'000}) << "it reads as its fill value";
  EXPECT_NE(describe_file(folder.file("a.h5")).find("rows  unreadable"), std::string::npos);
}

TEST(Hdf5Extent, large_datasets_are_made_before_they_are_written) {  // negative control
  const TemporaryFolder folder;
  auto file = Hdf5File::create(folder.file("a.h5"));
  EXPECT_EQ(file.make_dataset("/late", Dtype::f32, Shape{300'000'000}).storage().shape, Shape{300'000'000});
}

TEST(Hdf5Extent, large_datasets_count_the_chunks_that_were_written) {
  const TemporaryFolder folder;
  RawFile raw(folder.file("a.h5"));
  const std::vector<std::uint8_t> row(1 << 20, 7);
  for (const auto& [name, written] : {std::pair{"sparse", 2}, {"filled", 5}}) {
    const auto dataset = raw.make(name, H5T_STD_U8LE, {300, 1 << 20}, chunks({1, 1 << 20}));
    const auto space = owned(H5Dget_space(dataset.id()), H5Sclose);
    const std::vector<hsize_t> block = {1, 1 << 20};
    const auto memory = owned(H5Screate_simple(2, block.data(), nullptr), H5Sclose);
    for (hsize_t i = 0; i < static_cast<hsize_t>(written); ++i) {
      const std::vector<hsize_t> start = {i, 0};
      H5Sselect_hyperslab(space.id(), H5S_SELECT_SET, start.data(), nullptr, block.data(), nullptr);
      ASSERT_GE(H5Dwrite(dataset.id(), H5T_NATIVE_UINT8, memory.id(), space.id(), H5P_DEFAULT, row.data()),
                0);
    }
  }
  const auto file = raw.reopen();
  EXPECT_EQ(file.dataset("/filled").storage().shape, (Shape{300, 1 << 20}));
  expect_error(Fault::data, {"314572800 bytes, of which 2097152 were ever written"},
               [&] { static_cast<void>(file.dataset("/sparse")); });
}

/// Reads all that a file holds, as training, `data info` and checkpoints do.
void read_all(const std::string& path) {
  static_cast<void>(describe_file(path));
  const auto file = Hdf5File::open(path);
  BlockCache cache(1 << 20);
  for (const auto& group : file.walk()) {
    for (const auto& name : file.datasets(group.path)) {
      const auto reader = make_row_reader(file, group.path + "/" + name, cache);
      const auto storage = file.dataset(group.path + "/" + name).storage();
      const std::size_t row =
          static_cast<std::size_t>(storage.shape.count() / std::max<std::int64_t>(1, storage.shape[0])) *
          size_of(*storage.dtype);
      std::vector<std::byte> into(row);
      for (std::int64_t i = 0; i < std::min<std::int64_t>(100, storage.shape[0]); ++i)
        reader->read(i, 1, into.data());
    }
  }
}

TEST(DamagedHdf5, is_read_or_refused_as_a_data_fault) {
  const TemporaryFolder folder;
  numbered_file(folder.file("good.h5"), 12, 0, {.chunk_rows = 5, .deflate = 6});
  std::ifstream in(folder.file("good.h5"), std::ios::binary);
  const std::string good((std::istreambuf_iterator<char>(in)), {});
  int read = 0, refused = 0;
  for (std::uint64_t i = 0; i < 200; ++i) {
    const RandomSource random(3, "damaged hdf5", i);
    std::string bytes = good;
    for (std::uint64_t change = 0; change < 1 + i % 3; ++change)
      bytes[random.below(2 * change, bytes.size())] = static_cast<char>(random.below(2 * change + 1, 256));
    const std::string path = folder.file("damaged.h5");
    std::ofstream(path, std::ios::binary) << bytes;
    try {
      read_all(path);
      ++read;
    } catch (const Error& error) {
      ++refused;
      EXPECT_EQ(error.fault(), Fault::data) << error.what();
      EXPECT_NE(std::string(error.what()).find("damaged.h5"), std::string::npos) << error.what();
    }
  }
  EXPECT_GT(read, 100);
  EXPECT_GT(refused, 0);
}

}  // namespace
}  // namespace lockstep::data::damaged_hdf5_test
