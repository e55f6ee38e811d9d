// Data sets of more files than a process may have open.
#include <algorithm>
#include <filesystem>

#include <sys/resource.h>

#include <gtest/gtest.h>

#include "data_files.h"

namespace lockstep::data::many_files_test {
namespace {

/// This process may have so many files open while it lives.
class OpenFileLimit {
 public:
  explicit OpenFileLimit(rlim_t files) {
    ::getrlimit(RLIMIT_NOFILE, &before_);
    const rlimit now{files, before_.rlim_max};
    ::setrlimit(RLIMIT_NOFILE, &now);
  }
  OpenFileLimit(const OpenFileLimit&) = delete;
  OpenFileLimit& operator=(const OpenFileLimit&) = delete;
  ~OpenFileLimit() { ::setrlimit(RLIMIT_NOFILE, &before_); }

 private:
  rlimit before_{};
};

constexpr std::int64_t kFiles = 90, kLimit = 72;

std::string name_of_file(std::int64_t number) { return "part" + std::to_string(100 + number) + ".h5"; }

/// Two samples a file; every other file is chunked.
std::string write_parts(const TemporaryFolder& folder) {
  for (std::int64_t i = 0; i < kFiles; ++i)
    numbered_file(folder.file(name_of_file(i)), 2, 2 * i, {.chunk_rows = i % 2});
  return folder.file("part*.h5");
}

std::vector<std::uint8_t> pixels_of(const Dataset& set, const std::vector<std::int64_t>& samples) {
  std::vector<std::uint8_t> pixels(4 * samples.size());
  SampleBuffers into{{reinterpret_cast<std::byte*>(pixels.data()), nullptr}};
  set.read(samples, into);
  return pixels;
}

TEST(ManyFiles, more_than_may_be_open_are_one_set) {
  const TemporaryFolder folder;
  const std::string parts = write_parts(folder);
  const OpenFileLimit limit(kLimit);
  const auto set = open_hdf5({parts}, "train");
  ASSERT_EQ(set->size(), 2 * kFiles);
  for (std::int64_t i = 0; i < set->size(); ++i) {
    const std::int64_t sample = i * 67 % set->size();  // 67 and 180 share no factor: each once
    EXPECT_EQ(pixels_of(*set, {sample}).back(), sample) << sample;
  }
}

TEST(ManyFiles, another_that_takes_the_place_of_one_is_refused) {
  const TemporaryFolder folder;
  const std::string parts = write_parts(folder);
  const OpenFileLimit limit(kLimit);
  const auto set = open_hdf5({parts}, "train");
  for (std::int64_t i = 0; i < kFiles; ++i) {
    numbered_file(folder.file("other"), 2, 7);
    std::filesystem::rename(folder.file("other"), folder.file(name_of_file(i)));
  }
  int refused = 0;
  for (std::int64_t sample = 0; sample < set->size(); sample += 2) {
    try {
      EXPECT_EQ(pixels_of(*set, {sample}).back(), sample);
    } catch (const Error& error) {
      EXPECT_TRUE(mentions(error, name_of_file(sample / 2))) << error.what();
      ++refused;
    }
  }
  EXPECT_GT(refused, kFiles / 2);
}

}  // namespace
}  // namespace lockstep::data::many_files_test
