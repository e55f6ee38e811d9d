// Facts that a file states as attributes: what cannot be read, or is not what it should be, is named, never
// skipped.
#include <array>
#include <fstream>
#include <iterator>

#include <gtest/gtest.h>

#include "data/hdf5/hdf5_versions.h"
#include "data/import/info.h"
#include "hdf5_raw.h"
#include "tests/support/refusal.h"

namespace lockstep::data::attribute_test {
namespace {

/// Describes the samples of a file whose attribute `key` is `text`, with the settings `given`.
LoaderSpec described(const std::string& key, const std::string& text,
                     const std::vector<std::pair<std::string, std::string>>& given = {}) {
  const TemporaryFolder folder;
  numbered_file(folder.file("a.h5"), 6);
  Hdf5File::edit(folder.file("a.h5")).set_attribute("/", key, text);
  const auto dataset = open_hdf5({folder.file("a.h5")}, "train", 1 << 20);
  return make_assembler(*dataset, loader_options(given), {})->spec();
}

TEST(StatedFacts, numbers_in_text_are_taken_and_other_text_is_refused_by_name) {
  for (const char* text : {"0.5", "[0.5]", " (0.5,)", "0.5\n"})
    EXPECT_NO_THROW(described("mean", text)) << text;
  for (const char* text : {"abc", "0.5 or so", "0.5x"}) {
    expect_error(Fault::data, {"'mean'", "a.h5", text}, [&] { described("mean", text); });
    expect_error(Fault::data, {"'deviation'", "a.h5", text}, [&] { described("deviation", text); });
  }
  expect_error(Fault::data, {"'classes'", "a.h5", "'ten'"}, [] { described("classes", "ten"); });
  EXPECT_NO_THROW(described("mean", "abc", {{"mean", "0.5"}})) << "settings come first";
  EXPECT_EQ(described("classes", "ten", {{"classes", "10"}}).classes, 10);
}

TEST(Attributes, what_is_neither_text_nor_numbers_is_refused_by_name_and_shown_by_its_type) {
  const TemporaryFolder folder;
  RawFile raw(folder.file("a.h5"));
  const auto pair = owned(H5Tcreate(H5T_COMPOUND, 8), H5Tclose);
  H5Tinsert(pair.id(), "a", 0, H5T_NATIVE_INT64);
  const std::int64_t value = 1;
  raw.put_attribute("class_names", pair.id(), {}, &value);
  const auto file = raw.reopen();
  expect_error(Fault::data, {"'class_names'", "a.h5", "compound"},
               [&] { static_cast<void>(file.attribute("/", "class_names")); });
  EXPECT_EQ(file.attribute_shown("/", "class_names"), "(compound)");
  EXPECT_NE(describe_file(folder.file("a.h5")).find("@class_names = (compound)"), std::string::npos);
}

TEST(Attributes, text_behind_an_external_link_is_read) {
  const TemporaryFolder folder;
  {
    auto other = Hdf5File::create(folder.file("other.h5"));
    other.make_group("/train");
    other.set_attribute("/train", "class_names", "cat\ndog");
  }
  RawFile raw(folder.file("a.h5"));
  H5Lcreate_external("other.h5", "/train", raw.id(), "/train", H5P_DEFAULT, H5P_DEFAULT);
  EXPECT_EQ(raw.reopen().attribute("/train", "class_names"), "cat\ndog");
}

TEST(Attributes, text_in_a_damaged_heap_is_refused_by_name) {
  const TemporaryFolder folder;
  {
    auto file = Hdf5File::create(folder.file("a.h5"));
    file.set_attribute("/", "class_names", "cat\ndog");
  }
  std::fstream bytes(folder.file("a.h5"), std::ios::binary | std::ios::in | std::ios::out);
  const std::string whole((std::istreambuf_iterator<char>(bytes)), {});
  const std::size_t heap = whole.find("GCOL");
  ASSERT_NE(heap, std::string::npos);
  bytes.seekp(static_cast<std::streamoff>(heap));
  bytes << "XXXX" << std::flush;
  const auto file = Hdf5File::open(folder.file("a.h5"));
  expect_error(Fault::data, {"'class_names'", "a.h5", "unreadable"},
               [&] { static_cast<void>(file.attribute("/", "class_names")); });
  EXPECT_TRUE(file.attribute_shown("/", "class_names").starts_with("(unreadable"));
}

/// The function that reads a chunk, as HDF5 2 declares it.
herr_t read_within(hid_t, hid_t, const hsize_t* corner, std::uint32_t* skipped, void* into,
                   std::size_t* room) {  // NOLINT(readability-non-const-parameter)
  *skipped = static_cast<std::uint32_t>(corner[0]);
  std::memset(into, 7, *room);
  return 0;
}

TEST(Hdf5Versions, the_room_for_a_chunk_is_told_to_a_library_that_asks) {
  const hsize_t corner = 5;
  std::uint32_t skipped = 0;
  std::array<std::byte, 3> chunk{};
  EXPECT_EQ(read_chunk(read_within, 0, &corner, &skipped, chunk), 0);
  EXPECT_EQ(skipped, 5U);
  EXPECT_EQ(chunk[2], std::byte{7});
}

}  // namespace
}  // namespace lockstep::data::attribute_test
