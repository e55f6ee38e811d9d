// What results may take the place of: files of our own, as the same command left them, and nothing else.
#include "data/hdf5/output_file.h"

#include <filesystem>
#include <fstream>

#include <gtest/gtest.h>

#include "data/hdf5/writer.h"
#include "hdf5_raw.h"
#include "tests/support/refusal.h"

namespace lockstep::data::output_file_test {
namespace {

class OutputFile : public testing::Test {
 protected:
  [[nodiscard]] std::string place(const std::string& name) const { return folder_.file(name); }
  [[nodiscard]] std::string text_file(const std::string& name, const std::string& text) const {
    std::ofstream(place(name), std::ios::binary) << text;
    return place(name);
  }
  static void expect_kept(const std::string& path, const std::string& reason) {
    expect_error(Fault::data, {"'" + path + "'", reason}, [&] { check_output(path, Fault::data); });
  }
  void write_set(const std::string& name) const {
    SetWriter writer({.path = place(name)});
    writer.begin_split("train", {{"x", Dtype::u8, Shape{}}});
    const std::byte sample{1};
    const std::byte* const block = &sample;
    writer.append(1, {&block, 1});
    static_cast<void>(writer.finish());
  }

 private:
  TemporaryFolder folder_;
};

TEST_F(OutputFile, our_own_and_empty_files_may_be_replaced) {
  write_set("set.h5");
  write_set("set.h5");
  const std::string header =
      R"({"__metadata__":{"format":"pt"},"w":{"data_offsets":[0,4],"dtype":"F32","shape":[1]}})";
  for (const std::string& path : {place("nothing"), text_file("empty", ""), place("set.h5"),
                                  text_file("w.safetensors", std::string(8, '\1') + header),
                                  text_file("rows.json", "{\n  \"ranks\": 2,\n  \"world\": \"MPI\"")})
    EXPECT_NO_THROW(check_output(path, Fault::data)) << path;
}

/// The first release wrote predictions and weights without a mark.
TEST_F(OutputFile, unmarked_files_of_our_own_writer_may_be_replaced_and_others_alike_may_not) {
  {
    auto file = Hdf5File::create(place("p.h5"));
    for (const char* name : {"/loss", "/prediction", "/target"}) put<float>(file, name, Shape{2}, {1, 2});
    auto weights = Hdf5File::create(place("w.h5"));
    weights.make_group("/state_dict");
    put<float>(weights, "/state_dict/w", Shape{2}, {1, 2});
  }
  EXPECT_NO_THROW(check_output(place("p.h5"), Fault::data));
  EXPECT_NO_THROW(check_output(place("w.h5"), Fault::data));
  RawFile theirs(place("theirs.h5"));
  for (const char* name : {"loss", "prediction", "target"})
    theirs.put_numbers(name, H5T_IEEE_F32LE, {2}, {1, 2});
  theirs.close();
  expect_kept(place("theirs.h5"), "was not written by Lockstep");
}

TEST_F(OutputFile, files_of_other_programs_are_kept) {
  numbered_file(place("h5py.h5"), 4);  // like a data set, without saying so
  const std::string header =
      R"({"__metadata__":{"format":"pt"},"w":{"dtype":"F32","shape":[1],"data_offsets":[0,4]}})";
  for (const std::string& path :
       {place("h5py.h5"), text_file("notes.txt", "precious"),
        text_file("theirs.safetensors", std::string(8, '\1') + header),
        text_file("their.json", R"({"ranks": 2})"), text_file("cut.h5", "\x89HDF\r\n\x1a\n")})
    expect_kept(path, "was not written by Lockstep");
}

TEST_F(OutputFile, inputs_are_kept_by_whatever_path_or_link) {
  write_set("in.h5");
  write_set("other.h5");
  std::filesystem::create_symlink("in.h5", place("link.h5"));
  std::filesystem::create_hard_link(place("in.h5"), place("hard.h5"));
  protect_inputs({place("i*.h5"), place("nothing"), ""});
  for (const char* name : {"in.h5", "link.h5", "hard.h5", "./in.h5"})
    expect_kept(place(name), "is an input of this command");
  EXPECT_NO_THROW(check_output(place("other.h5"), Fault::data));
  protect_inputs({});
  EXPECT_NO_THROW(check_output(place("in.h5"), Fault::data));
}

TEST(OutputEnding, endings_of_other_formats_are_refused_with_ours) {
  for (const char* path :
       {"a.pt", "b/a.PTH", "a.onnx", "a.csv", "a.npz", "a.zip", "a.h5.gz", "a.safetensors"}) {
    expect_error(Fault::config, {path, "HDF5"}, [&] { check_extension(path, "HDF5", kHdf5Extensions); });
  }
  for (const char* path : {"a", "a.h5", "a.HDF5", "a.set", "v1.2", ".pt/a", "/dev/stdout", ""})
    EXPECT_NO_THROW(check_extension(path, "HDF5", kHdf5Extensions)) << path;
}

}  // namespace
}  // namespace lockstep::data::output_file_test
