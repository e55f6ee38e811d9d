// Checks that a file is encoded like the training data: vocabulary, table columns, classes and units.
#pragma once

#include <string>

namespace lockstep::data {

/// A metadata value of a file, as text; empty if absent.
struct FileMetadata {
  std::string path, text;
};

/// Each compares one metadata value with that of the training data: "tokenizer", "table" (the column
/// encoding) or "class_names". Returns a message with both files and the first index that differs; empty if
/// they match or either value is absent. A different class count implies a different model and is not
/// reported.
[[nodiscard]] std::string vocabulary_mismatch(const FileMetadata& file, const FileMetadata& learned);
[[nodiscard]] std::string columns_mismatch(const FileMetadata& file, const FileMetadata& learned);
[[nodiscard]] std::string classes_mismatch(const FileMetadata& file, const FileMetadata& learned);

/// Throw that message as Fault::data.
void require_same_tokens(const FileMetadata& file, const FileMetadata& learned);
void require_same_columns(const FileMetadata& file, const FileMetadata& learned);

/// Whether two strings denote the same unit: "m s-1", "m s**-1" and "m/s", or "K" and "kelvin".
[[nodiscard]] bool are_same_units(const std::string& one, const std::string& other);

/// A message if both units are specified and differ; otherwise empty. `where` identifies the tensor.
[[nodiscard]] std::string units_mismatch(const std::string& where, const std::string& units,
                                         const std::string& learned);

/// The texts are the attribute "sources" of imports: a line NAME=SOURCE per tensor. Tensors that join several
/// HDF5 datasets must join the same ones in the same order, from any group.
[[nodiscard]] std::string sources_mismatch(const FileMetadata& file, const FileMetadata& learned);
void require_same_sources(const FileMetadata& file, const FileMetadata& learned);

}  // namespace lockstep::data
