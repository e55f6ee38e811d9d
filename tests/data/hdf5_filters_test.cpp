// Chunks compressed by filters that are not part of HDF5.
#include "data/hdf5/hdf5_filters.h"

#include <random>

#include "sample_files.h"
#include "tests/support/refusal.h"

namespace lockstep::data::hdf5_filters_test {
namespace {

constexpr int kLzfId = 32000, kZstdId = 32015, kBloscId = 32001, kUnassignedId = 40000;

/// 64 bytes of value 7: a literal and a back reference in lzf, a run-length block in zstd (RFC 8878).
std::vector<std::uint8_t> sevens(int filter) {
  if (filter == kLzfId) return {0, 7, 0xe0, 54, 0};
  return {0x28, 0xb5, 0x2f, 0xfd, 0x20, 64, 0x03, 0x02, 0, 7};
}

class Hdf5Filters : public SampleFiles {
 protected:
  static Prepare filtered(int filter) {
    return chunks({4, 16}, [=](hid_t id) { H5Pset_filter(id, filter, H5Z_FLAG_OPTIONAL, 0, nullptr); });
  }
  Hdf5File with_chunk(int filter, const std::vector<std::uint8_t>& stored) {
    register_filters();
    const hsize_t corner[] = {0, 0};
    EXPECT_GE(H5Dwrite_chunk(fresh().make("x", H5T_STD_U8LE, {4, 16}, filtered(filter)).id(), H5P_DEFAULT, 0,
                             corner, stored.size(), stored.data()),
              0);
    return raw_->reopen();
  }
};

TEST_F(Hdf5Filters, lzf_and_zstd_are_read_directly_and_through_the_library) {
  for (const int filter : {kLzfId, kZstdId}) {
    if (!can_decompress(filter)) GTEST_SKIP() << "built without filter " << filter;
    const auto file = with_chunk(filter, sevens(filter));
    EXPECT_EQ(rows_by_reader(file, "x", 0, 4), std::vector<double>(64, 7));
    EXPECT_EQ(rows_by_library(file, "x", 0, 4), std::vector<double>(64, 7));
  }
}

TEST_F(Hdf5Filters, damaged_chunks_stay_within_their_size) {
  std::mt19937 random(1);
  for (const int filter : {kLzfId, kZstdId}) {
    if (!can_decompress(filter)) GTEST_SKIP() << "built without filter " << filter;
    for (int i = 0; i < 200; ++i) {
      auto stored = sevens(filter);
      stored[random() % stored.size()] = static_cast<std::uint8_t>(random());
      EXPECT_LE(decompress_chunk(filter, std::as_bytes(std::span(stored)), 64).size(), 64U);
    }
    const auto file = with_chunk(filter, {0xff, 1, 2});
    expect_error(Fault::data, {"corrupt"}, [&] { (void)rows_by_reader(file, "x", 0, 4); });
  }
}

TEST_F(Hdf5Filters, blosc_is_read_through_its_plugin) {
  fresh();
  if (H5Zfilter_avail(kBloscId) <= 0) GTEST_SKIP() << "the blosc plugin is not installed";
  const std::vector<double> values(64, 7);
  raw_->put_numbers("x", H5T_IEEE_F64LE, {4, 16}, values, filtered(kBloscId));
  const auto file = raw_->reopen();
  EXPECT_LT(file.dataset("x").storage().stored_bytes, 512);
  EXPECT_EQ(rows_by_reader(file, "x", 0, 4), values);
}

TEST_F(Hdf5Filters, missing_filter_is_named_before_any_sample_is_read) {
  (void)with_chunk(kUnassignedId, {1, 2, 3});
  const Error error = refused();
  EXPECT_TRUE(mentions(error, "(id 40000), which is not installed")) << error.what();
  EXPECT_NE(error.hint().find("HDF5_PLUGIN_PATH"), std::string::npos);
}

}  // namespace
}  // namespace lockstep::data::hdf5_filters_test
