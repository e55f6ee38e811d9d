// What concerns all parts of a split together, before they are concatenated.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/schema/hdf5_samples.h"
#include "data/schema/tensor_roles.h"

namespace lockstep::data {

/// Some publish images and labels in files of their own: such neighbours become one part.
void join_halves(std::vector<SplitPart>& parts, const TensorPair& named, std::vector<std::string>& notes);

/// Converts a tensor to one type if the files store it in several. 8-bit tensors are left to be rejected,
/// because their scale differs.
void unify_types(std::vector<SplitPart>& parts, std::vector<std::string>& notes);

/// The largest number of classes that a part states; 0 if none does.
[[nodiscard]] std::int64_t stated_by(const std::vector<SplitPart>& parts);

/// The notes of all tensors, and those on differences between the parts and on unused HDF5 datasets.
[[nodiscard]] std::vector<std::string> notes_of(const std::vector<SplitPart>& parts);

/// Archives store fields in chunks of many times. Returns a note if a shuffled order would decompress a large
/// chunk for every sample.
[[nodiscard]] std::string order_note(const std::vector<SplitPart>& parts, const Options& settings);

}  // namespace lockstep::data
