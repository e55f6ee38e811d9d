// What may be read as a file: a folder, a pipe or a device in its place is refused at once, by name.
#include "core/system/input_file.h"

#include <fcntl.h>
#include <gtest/gtest.h>
#include <sys/stat.h>
#include <unistd.h>

#include <filesystem>
#include <fstream>

#include "tests/support/refusal.h"
#include "tests/support/scratch_directory.h"

namespace lockstep::input_file_test {
namespace {

constexpr InputKind kNotes{
    .fault = Fault::checkpoint, .what = "the notes", .hint = "write some", .most_bytes = 1 << 20};

class InputFile : public testing::Test {
 protected:
  [[nodiscard]] std::string place(const std::string& name) const { return scratch_.path() + "/" + name; }
  void expect_refused(const std::string& path, const std::string& reason) const {
    expect_error(Fault::checkpoint, {"cannot read the notes '" + path + "': ", reason},
                 [&] { static_cast<void>(read_file(path, kNotes)); });
    expect_error(Fault::checkpoint, {path}, [&] { expect_file(path, kNotes); });
  }

 private:
  ScratchDirectory scratch_;
};

TEST_F(InputFile, small_files_are_read_whole) {
  const std::string text = std::string(200'000, 'x') + '\0' + "end\n";
  std::ofstream(place("notes")) << text;
  std::ofstream(place("empty")) << "";
  std::filesystem::create_symlink("notes", place("link"));
  EXPECT_EQ(read_file(place("notes"), kNotes), text);
  EXPECT_EQ(read_file(place("link"), kNotes), text);
  EXPECT_EQ(read_file(place("empty"), kNotes), "");
  EXPECT_NO_THROW(expect_file(place("link"), kNotes));
}

TEST_F(InputFile, streams_and_format_detection_never_block_on_a_pipe) {
  ASSERT_EQ(mkfifo(place("pipe").c_str(), 0600), 0);
  std::ofstream(place("notes")) << "abc";
  for (const std::string& path : {place("pipe"), place("absent"), place("")}) {
    expect_error(Fault::checkpoint, {path}, [&] { static_cast<void>(open_input(path, kNotes)); });
    EXPECT_TRUE(open_if_regular(path).fail()) << path;
    EXPECT_EQ(file_start(path, 4), "") << path;
  }
  EXPECT_EQ(open_input(place("notes"), kNotes).get(), 'a');
  EXPECT_EQ(file_start(place("notes"), 2), "ab");
  EXPECT_EQ(file_start(place("notes"), 7), "abc");
}

TEST_F(InputFile, long_lines_are_truncated_and_the_next_line_is_intact) {
  std::ofstream(place("log")) << "ab\n\nabc\nabcdefg\nz";
  std::ifstream log = open_if_regular(place("log"));
  std::string all;
  for (std::string line; read_line(log, line, 3);) all += line + "|";
  EXPECT_EQ(all, "ab||abc|abc|z|");
}

TEST_F(InputFile, what_is_no_file_is_refused_at_once_by_name) {
  std::filesystem::create_directory(place("folder"));
  ASSERT_EQ(mkfifo(place("pipe").c_str(), 0600), 0);
  expect_refused(place("folder"), "it is a directory");
  expect_refused(place("pipe"), "it is a pipe");
  expect_refused("/dev/zero", "it is a device");
  expect_refused(place("nothing"), "No such file");
}

TEST_F(InputFile, what_is_too_large_is_refused_before_it_is_read) {
  std::ofstream(place("most")) << std::string(kNotes.most_bytes, 'x');
  std::ofstream(place("more")) << std::string(kNotes.most_bytes + 1, 'x');
  EXPECT_EQ(read_file(place("most"), kNotes).size(), kNotes.most_bytes);
  expect_refused(place("more"), "larger than 1 MiB");
  std::ofstream(place("sparse")) << "";
  std::filesystem::resize_file(place("sparse"), std::uintmax_t{1} << 40);
  expect_refused(place("sparse"), "larger than 1 MiB");
}

TEST_F(InputFile, a_pipe_that_somebody_writes_to_is_read_to_its_end) {
  int ends[2];
  ASSERT_EQ(pipe(ends), 0);
  ASSERT_EQ(write(ends[1], "from a shell's <(...)", 21), 21);
  close(ends[1]);
  EXPECT_EQ(read_file("/dev/fd/" + std::to_string(ends[0]), kNotes), "from a shell's <(...)");
  close(ends[0]);
}

}  // namespace
}  // namespace lockstep::input_file_test
