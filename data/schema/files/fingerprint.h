// A hash of the contents of an HDF5 file that is cheap for any size. It covers all names, types and shapes,
// small datasets such as labels completely, and evenly spaced rows of large ones. Chunking and compression do
// not change it, unless the dataset is large.
#pragma once

#include <cstdint>
#include <string>

namespace lockstep::data {

/// `files`: how many files share the budget of reads. Only results for the same number are comparable.
/// Errors are left to the code that opens the file later.
[[nodiscard]] std::string fingerprint_of(const std::string& path, std::int64_t files);

}  // namespace lockstep::data
