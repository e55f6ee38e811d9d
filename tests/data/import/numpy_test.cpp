// NumPy files, read directly and through the importer.
#include <zip.h>

#include "data/hdf5/numpy_hdf5.h"
#include "data/io/bytes_file.h"
#include "tests/data/damage.h"
#include "tests/data/text_imports.h"

namespace lockstep::data::numpy_test {
namespace {

using namespace std::string_literals;

std::string npy(const std::string& descr, const std::string& shape, const std::string& data,
                const char* fortran = "False") {
  std::string header =
      "{'descr': '" + descr + "', 'fortran_order': " + fortran + ", 'shape': " + shape + ", }";
  header.resize(117, ' ');
  return "\x93NUMPY\1\0\x76\0"s + header + "\n" + data;
}

class Numpy : public testing::Test {
 protected:
  using Floats = std::vector<float>;
  using Integers = std::vector<std::int32_t>;

  std::string save(const std::string& name, const std::string& bytes) {
    write_file(folder_.file(name), bytes);
    return folder_.file(name);
  }
  std::string savez(const std::string& name, const Given& arrays) {
    zip_t* const archive = zip_open(folder_.file(name).c_str(), ZIP_CREATE | ZIP_TRUNCATE, nullptr);
    for (const auto& [key, bytes] : arrays)
      zip_file_add(archive, (key + ".npy").c_str(), zip_source_buffer(archive, bytes.data(), bytes.size(), 0),
                   0);
    zip_close(archive);
    return folder_.file(name);
  }
  auto imported(const Given& settings, const char* split) {
    (void)run("numpy", with(settings, {{"output", folder_.file("out.h5")}}));
    return open_hdf5({folder_.file("out.h5")}, split);
  }

  TemporaryFolder folder_;
  std::string x_ = npy("<f4", "(2, 2)", raw(Floats{1, 2, 3, 4})), y_ = npy("|u1", "(2, 1)", "\1\0"s);
  std::string test_x_ = npy("<f4", "(1, 2)", raw(Floats{5, 6})), test_y_ = npy("|u1", "(1, 1)", "\1");
};

TEST_F(Numpy, archive_has_the_same_splits_directly_and_imported) {
  const std::string path = savez("a.npz", {{"train_images", x_},
                                           {"train_labels", y_},
                                           {"test_images", test_x_},
                                           {"test_labels", test_y_},
                                           {"meta", npy("|O", "()", "pickle")}});
  EXPECT_EQ(stored<float>(*open_hdf5({path}, "train"), "images"), (Floats{1, 2, 3, 4}));
  EXPECT_EQ(stored<float>(*imported({{"input", path}}, "test"), "images"), (Floats{5, 6}));
  EXPECT_EQ(stored<std::uint8_t>(*imported({{"input", path}}, "train"), "labels"),
            (std::vector<std::uint8_t>{1, 0}));
}

TEST_F(Numpy, file_names_give_splits_and_shards_are_concatenated) {
  for (const auto& [name, bytes] : Given{{"X_train_0", x_},
                                         {"X_train_1", test_x_},
                                         {"y_train_0", y_},
                                         {"y_train_1", test_y_},
                                         {"X_test", test_x_},
                                         {"y_test", test_y_}})
    save(name + ".npy", bytes);
  EXPECT_EQ(stored<float>(*imported({{"input", folder_.file("")}}, "train"), "x"),
            (Floats{1, 2, 3, 4, 5, 6}));
  EXPECT_EQ(stored<float>(*open_hdf5({folder_.file("X_test.npy")}, "test"), "x"), (Floats{5, 6}));
  savez("train.npz", {{"arr_0", x_}, {"arr_1", y_}});
  savez("test.npz", {{"arr_0", test_x_}, {"arr_1", test_y_}});
  const Given renamed{{"input", folder_.file("*.npz")}, {"tensors", "[input=arr_0, label=arr_1]"}};
  EXPECT_EQ(stored<float>(*imported(renamed, "test"), "input"), (Floats{5, 6}));
  EXPECT_TRUE(mentions(error_of([&] {
                         imported(with(renamed, {{"tensors", "[x=b]"}}), "test");
                       }),
                       "no array 'b'"));
}

TEST_F(Numpy, byte_order_axis_order_and_strings_are_converted) {
  const auto set =
      imported({{"input", save("a.npy", npy(">i2", "(2, 3)", "\0\1\0\4\0\2\0\5\0\3\xff\xfa"s, "True"))},
                {"labels", save("b.npy", npy("<U2", "(2,)", raw(Integers{0xe9, 0, 'a', 'b'})))}},
               "train");
  EXPECT_EQ(stored<std::int32_t>(*set, "x"), (Integers{1, 2, 3, 4, 5, -6}));
  EXPECT_EQ(set->fact("class_names"), "ab\né");
}

TEST_F(Numpy, task_decides_what_integral_floats_are) {
  const Given input{{"input", savez("a.npz", {{"x", x_}, {"y", npy("<f4", "(2,)", raw(Floats{2, 0}))}})}};
  EXPECT_NE(error_of([&] { imported(input, "train"); }).hint().find("--task"), std::string::npos);
  EXPECT_EQ(imported(with(input, {{"task", "classes"}}), "train")->classes(), 3);
  EXPECT_EQ(stored<float>(*imported(with(input, {{"task", "numbers"}}), "train"), "y"), (Floats{2, 0}));
}

TEST_F(Numpy, bad_arrays_are_rejected_and_leave_no_files) {
  for (const auto& [bytes, reason] : Given{{x_.substr(0, 140), "shorter"},
                                           {x_ + x_, "longer"},
                                           {npy("<f4", "(9, 99999999)", ""), "shorter"},
                                           {npy("|O", "(2,)", "pickle"), "'|O'"},
                                           {test_x_, "rows"}}) {
    const Error error = error_of([&, x = bytes] {
      imported({{"input", savez("a.npz", {{"x", x}, {"y", npy("|u1", "(3,)", "\1\0\1"s)}})}}, "train");
    });
    EXPECT_TRUE(mentions(error, reason) && mentions(error, "a.npz")) << error.what();
    EXPECT_EQ(std::distance(std::filesystem::directory_iterator(folder_.file("")), {}), 1);
  }
}

TEST_F(Numpy, damaged_files_are_handled) {
  for (const std::string& intact : {x_, read_text(savez("a.npz", {{"x", x_}, {"y", y_}}))})
    expect_survives_damage(intact, [&](const std::string& bytes) {
      const NumpyCopy copy(list_numpy_arrays(save("damaged", bytes)), folder_.file(""));
    });
}

}  // namespace
}  // namespace lockstep::data::numpy_test
