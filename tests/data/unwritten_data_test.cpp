// Data that a file does not hold is never read as samples: unwritten rows, missing sources, broken links.
#include <filesystem>
#include <fstream>

#include "data/import/info.h"
#include "data/schema/split_location.h"
#include "sample_files.h"
#include "tests/support/refusal.h"

namespace lockstep::data::unwritten_data_test {
namespace {

class UnwrittenData : public SampleFiles {
 protected:
  static Hdf5Handle rows_of(std::vector<hsize_t> extents, hsize_t first, hsize_t count) {
    auto space = owned(H5Screate_simple(static_cast<int>(extents.size()), extents.data(), nullptr), H5Sclose);
    std::vector<hsize_t> start(extents.size());
    start[0] = first;
    extents[0] = count;
    H5Sselect_hyperslab(space.id(), H5S_SELECT_SET, start.data(), nullptr, extents.data(), nullptr);
    return space;
  }
  /// Writes 1, 0, 1, ... to rows [first, first + count) only.
  void put_rows(const std::string& name, const std::vector<hsize_t>& extents, hsize_t first, hsize_t count,
                const Prepare& prepare = {}) {
    const auto dataset = raw_->make(name, H5T_STD_I32LE, extents, prepare);
    const auto space = rows_of(extents, first, count);
    const auto size = static_cast<hsize_t>(H5Sget_select_npoints(space.id()));
    std::vector<int> values(size);
    for (std::size_t i = 0; i < size; i += 2) values[i] = 1;
    if (size > 0)
      H5Dwrite(dataset.id(), H5T_NATIVE_INT, rows_of({size}, 0, size).id(), space.id(), H5P_DEFAULT,
               values.data());
  }
  void put_set(hsize_t images, hsize_t labels, const Prepare& prepare = {}) {
    fresh();
    put_rows("image", {64, 4, 4}, 0, images, prepare);
    put_rows("label", {64}, 0, labels);
  }
  void put_source(const std::string& file, const std::string& name, hsize_t rows, hsize_t written) {
    fresh(file);
    put_rows(name, {rows, 4, 4}, 0, written, chunks({1, 4, 4}));
  }
  /// Each source gives 32 of the 64 images.
  void put_virtual(const std::vector<const char*>& sources) {
    put_set(0, 64, [&](hid_t id) {
      for (hsize_t i = 0; i < sources.size(); ++i)
        H5Pset_virtual(id, rows_of({64, 4, 4}, 32 * i, 32).id(), sources[i], "image",
                       rows_of({32, 4, 4}, 0, 32).id());
    });
  }
  void expect_refusal(const std::string& text) {
    expect_error(Fault::data, {text}, [&] { (void)open(); });
  }
};

TEST_F(UnwrittenData, rows_are_reported_in_every_layout) {
  for (const Prepare& layout : {Prepare(), chunks({1, 4, 4}), chunks({16, 2, 2}), chunks({64, 4, 4})}) {
    put_set(40, 40, layout);
    expect_refusal("rows 40 to 63 (24 rows)");
    EXPECT_EQ(open({{"unwritten", "fill"}})->size(), 64);
    put_set(0, 64, layout);
    expect_refusal("rows 0 to 63");
    put_set(64, 64, layout);
    EXPECT_FALSE(has_note(*open(), "written"));
  }
}

TEST_F(UnwrittenData, blank_tail_of_one_contiguous_tensor_is_a_note) {
  put_set(40, 64);
  EXPECT_TRUE(has_note(*open(), "may never have been written"));
}

TEST_F(UnwrittenData, short_blank_tail_can_be_real_data_and_is_a_note) {
  put_set(54, 54);
  EXPECT_TRUE(has_note(*open(), "rows 54 to 63"));
}

TEST_F(UnwrittenData, sparse_masks_and_unused_datasets_are_accepted) {
  fresh();
  put_rows("image", {64, 4, 4}, 0, 64);
  put_rows("mask", {64, 4, 4}, 7, 2, chunks({1, 4, 4}));
  put_rows("spare", {64, 4, 4}, 0, 0);
  EXPECT_TRUE(has_note(*open(), "they are read as 0"));
}

TEST_F(UnwrittenData, virtual_dataset_needs_all_of_its_sources) {
  put_source("p0.h5", "image", 32, 32);
  put_virtual({"p0.h5", "p1.h5"});
  expect_refusal("'p1.h5', which does not exist");
  EXPECT_TRUE(mentions(refused({{"unwritten", "fill"}}), "p1.h5"));
  EXPECT_NE(describe_file(folder_.file("a.h5")).find("p1.h5"), std::string::npos);
  put_source("p1.h5", "other", 32, 32);
  expect_refusal("p1.h5' has no readable dataset 'image'");
  put_source("p1.h5", "image", 20, 20);
  expect_refusal("smaller than the mapped region");
  put_source("p1.h5", "image", 32, 20);
  expect_refusal("rows 20 to 31");
  put_source("p1.h5", "image", 50, 32);  // the unwritten rows are not mapped
  EXPECT_EQ(std::ranges::count(feed(*open()).images, 1.0F), 64 * 8);
  put_virtual({"p0.h5"});
  expect_refusal("maps no source");
}

TEST_F(UnwrittenData, virtual_source_that_is_open_elsewhere_is_still_read) {
  put_source("p0.h5", "image", 32, 32);
  put_virtual({"p0.h5", "p0.h5"});
  const auto source = Hdf5File::open(folder_.file("p0.h5"));
  EXPECT_EQ(std::ranges::count(feed(*open()).images, 1.0F), 64 * 8);
}

TEST_F(UnwrittenData, external_storage_must_be_complete) {
  const std::string outside = folder_.file("outside.bin");
  put_set(64, 64, [&](hid_t id) { H5Pset_external(id, outside.c_str(), 0, H5F_UNLIMITED); });
  EXPECT_EQ(open()->size(), 64);
  std::filesystem::resize_file(outside, 4000);
  expect_refusal("has 4000 of 4096 bytes");
  std::filesystem::remove(outside);
  expect_refusal("outside.bin");
}

TEST_F(UnwrittenData, broken_link_is_an_error_only_where_it_is_read) {
  put_set(64, 64);
  H5Lcreate_external("gone.h5", "/val", raw_->id(), "val", H5P_DEFAULT, H5P_DEFAULT);
  EXPECT_TRUE(has_note(*open(), "val (unreadable"));
  EXPECT_EQ(choose_evaluation_split({folder_.file("a.h5")}, "test", "/").name, "val");
  EXPECT_TRUE(mentions(refused({}, "val"), "links to 'gone.h5:/val'"));
}

TEST_F(UnwrittenData, dataset_of_a_newer_format_does_not_vanish) {
  if (H5_VERS_MAJOR > 1) GTEST_SKIP() << "object headers have checksums";
  put_set(64, 64, chunks({1, 4, 4}));
  raw_.reset();
  std::fstream file(folder_.file("a.h5"), std::ios::in | std::ios::out | std::ios::binary);
  std::string bytes(std::filesystem::file_size(folder_.file("a.h5")), '\0');
  file.read(bytes.data(), std::ssize(bytes));
  const auto layout = bytes.find("\x03\x02\x04");  // layout message: version 3, chunked, 4 dimensions
  ASSERT_NE(layout, std::string::npos);
  file.seekp(static_cast<std::streamoff>(layout)).put(9).flush();
  expect_refusal("a.h5:/image' has a newer format");
  EXPECT_NE(describe_file(folder_.file("a.h5")).find("image  unreadable"), std::string::npos);
}

}  // namespace
}  // namespace lockstep::data::unwritten_data_test
