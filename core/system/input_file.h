// Files that people name as input. Reading a folder, a pipe or a device in the place of a file would fail in
// strange words, wait for ever or never end, so each is refused by name before anything is read.
#pragma once

#include <cstddef>
#include <string>
#include <string_view>

#include "core/error.h"

namespace lockstep {

/// What a file is to whom reads it: how errors name it, and how large it may be.
struct InputKind {
  Fault fault = Fault::data;
  std::string_view what;  ///< "the config"
  std::string_view hint = "check the path";
  std::size_t most_bytes = std::string_view::npos;
};

/// Throws `kind.fault`, naming path and reason, unless a file that may be read and is not too large lies at
/// `path`. Never blocks on a pipe.
void expect_file(const std::string& path, const InputKind& kind);

/// The whole of a file that is small by its nature, or what comes through a pipe that somebody writes to
/// (a shell's `<(...)`). Throws like expect_file(); reads little more than `kind.most_bytes`.
[[nodiscard]] std::string read_file(const std::string& path, const InputKind& kind);

}  // namespace lockstep
