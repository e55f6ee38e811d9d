// Chunks that divide rows give what the library reads, and sequential reading decompresses each of them once.
#include <filesystem>
#include <numeric>

#include <gtest/gtest.h>

#include "tests/data/hdf5_raw.h"

namespace lockstep::data::chunk_boxes_test {
namespace {

constexpr H5Z_filter_t kCountingFilter = 301;  ///< in the range that HDF5 reserves for tests
int decoded_chunks = 0;

std::size_t count_chunk(unsigned flags, std::size_t, const unsigned*, std::size_t bytes, std::size_t*,
                        void**) {
  if ((flags & H5Z_FLAG_REVERSE) != 0) ++decoded_chunks;
  return bytes;
}

std::vector<double> counted(std::size_t count) {
  std::vector<double> values(count);
  std::iota(values.begin(), values.end(), 1.0);
  return values;
}

TEST(ChunkBoxes, sequential_reading_decompresses_each_chunk_once) {
  const TemporaryFolder folder;
  RawFile raw(folder.file("a.h5"));
  const H5Z_class2_t filter{H5Z_CLASS_T_VERS, kCountingFilter, 1,       1,
                            "counting",       nullptr,         nullptr, count_chunk};
  ASSERT_GE(H5Zregister(&filter), 0);
  constexpr std::size_t kRow = std::size_t{3} * 101 * 103;  // a layer exceeds the library's cache
  const auto values = counted(11 * kRow);
  raw.put_numbers("x", H5T_IEEE_F64LE, {11, 3, 101, 103}, values,
                  chunks({7, 1, 24, 36}, [](hid_t properties) {
                    H5Pset_filter(properties, kCountingFilter, 0, 0, nullptr);
                  }));
  const auto file = raw.reopen();
  for (const std::size_t memory : {std::size_t{1}, std::size_t{900'000}, kLargestBlockBytes}) {
    BlockCache cache(SequentialReading{folder.file("new/out.h5"), memory});
    const auto reader = make_row_reader(file, "x", cache);
    std::vector<double> read(values.size());
    decoded_chunks = 0;
    for (std::size_t row = 0; row < 11; ++row)
      reader->read(static_cast<std::int64_t>(row), 1, reinterpret_cast<std::byte*>(read.data() + row * kRow));
    EXPECT_EQ(read, values);
    EXPECT_EQ(decoded_chunks, 2 * 3 * 5 * 3) << memory;
    reader->read(5, 4, reinterpret_cast<std::byte*>(read.data()));
    EXPECT_EQ(read[4 * kRow - 1], values[9 * kRow - 1]) << "backwards, and across layers";
    EXPECT_EQ(std::distance(std::filesystem::directory_iterator(folder.file("")), {}), 1)
        << "no file is left";
  }
  decoded_chunks = 0;
  for (std::int64_t row = 0; row < 11; ++row) (void)rows_by_library(file, "x", row, 1);
  EXPECT_GT(decoded_chunks, 4 * 90) << "negative control";
}

TEST(ChunkBoxes, tiles_are_decoded_like_the_library_does) {
  const TemporaryFolder folder;
  RawFile raw(folder.file("a.h5"));
  const Prepare tiles = chunks({2, 47, 53}, [](hid_t properties) {
    H5Pset_shuffle(properties);
    H5Pset_deflate(properties, 1);
    const double fill = 7;
    H5Pset_fill_value(properties, H5T_NATIVE_DOUBLE, &fill);
  });
  const auto values = counted(std::size_t{5} * 101 * 103);
  raw.put_numbers("x", H5T_IEEE_F64LE, {5, 101, 103}, values, tiles);
  (void)raw.make("unwritten", H5T_IEEE_F64LE, {5, 101, 103}, tiles);
  const auto file = raw.reopen();
  EXPECT_EQ(rows_by_reader(file, "x", 1, 4), rows_by_library(file, "x", 1, 4));
  EXPECT_EQ(rows_by_reader(file, "unwritten", 0, 5), std::vector<double>(values.size(), 7));
  std::vector<double> whole(values.size());
  make_whole_reader(file, "x")->read(0, 1, reinterpret_cast<std::byte*>(whole.data()));
  EXPECT_EQ(whole, values);
}

}  // namespace
}  // namespace lockstep::data::chunk_boxes_test
