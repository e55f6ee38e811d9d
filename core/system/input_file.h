// User-specified input files. Reading a directory, pipe or device could fail obscurely, hang or never end, so
// each is rejected with a specific message before anything is read.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>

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

}  // namespace lockstep
