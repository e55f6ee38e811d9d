// Detects, by their magic bytes, file formats that are often passed to the wrong importer.
#pragma once

#include <string_view>

namespace lockstep::data {

struct FileKind {
  std::string_view name;  ///< "a zip archive (.npz, .pt, .docx)"; empty if not recognised
  std::string_view hint;
};

[[nodiscard]] FileKind kind_of(std::string_view first_bytes);
/// For files that should be text. Also uses signatures that are too short to rule out a file of raw tokens.
[[nodiscard]] FileKind non_text_kind(std::string_view first_bytes);

}  // namespace lockstep::data
