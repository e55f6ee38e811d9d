// User-specified input files. Reading a directory, pipe or device could fail obscurely, hang or never end, so
// each is rejected with a specific message before anything is read. The test project.input_guards
// rejects code that opens a file for reading in any other way.
#pragma once

#include <cstddef>
#include <filesystem>
#include <fstream>
#include <string>
#include <string_view>
#include <vector>

#include "core/error.h"

namespace lockstep {

/// How errors describe a file, and its size limit.
struct InputKind {
  Fault fault = Fault::data;
  std::string_view what;  ///< "the config"
  std::string_view hint = "check the path";
  std::size_t most_bytes = std::string_view::npos;
};

/// Throws `kind.fault` with the path and the reason unless `path` is a readable file within the size limit.
/// Never blocks on a pipe.
void expect_file(const std::string& path, const InputKind& kind);

/// Reads an entire small file, or a pipe that has a writer (a shell's `<(...)`). Throws like expect_file();
/// stops reading soon after `kind.most_bytes`.
[[nodiscard]] std::string read_file(const std::string& path, const InputKind& kind);

/// Opens a file in binary mode. Throws like expect_file().
[[nodiscard]] std::ifstream open_input(const std::string& path, const InputKind& kind);

/// For a file that may be absent: the stream has failed unless `path` is a readable regular file.
[[nodiscard]] std::ifstream open_if_regular(const std::string& path);

/// Up to `bytes` from the start of a file, to detect its format. Empty unless it is a readable regular file.
[[nodiscard]] std::string file_start(const std::string& path, std::size_t bytes);

/// std::getline() for logs and lists, in bounded memory: only the first `most_bytes` of a line are kept.
[[nodiscard]] bool read_line(std::istream& in, std::string& line, std::size_t most_bytes = 1 << 20);

/// Returns the sorted paths in `directory` whose names begin with `prefix`. It is empty if the directory is
/// unreadable.
[[nodiscard]] std::vector<std::filesystem::path> directory_entries(const std::filesystem::path& directory,
                                                                   std::string_view prefix = {});

}  // namespace lockstep
