// Hashes of the contents of an HDF5 file: names, types, shapes, values, and the attributes that say how to
// read them. Chunking and compression do not change them.
#pragma once

#include <cstdint>
#include <functional>
#include <string>

namespace lockstep::data {

/// A hash that is cheap for any size. It covers small datasets such as labels completely, and evenly spaced
/// rows of large ones, whose choice depends on the chunks. `files`: how many files share the budget of reads.
/// Only results for the same number are comparable. Errors are left to the code that opens the file later.
[[nodiscard]] std::string fingerprint_of(const std::string& path, std::int64_t files);

struct FullHash {
  std::string text;
  bool is_reusable = false;  ///< all was read, and from this file alone
};

/// A hash of all values. `continues` is called between reads; once it returns false, the result is invalid.
[[nodiscard]] FullHash full_hash_of(const std::string& path, const std::function<bool()>& continues);

}  // namespace lockstep::data
