// Tables that were imported one by one have their own encodings (data/table/schema.h): other statistics and
// other categories. Their rows are converted, while they are read, to the encoding of one import of them all.
#pragma once

#include <string>
#include <vector>

#include "data/schema/hdf5_samples.h"

namespace lockstep::data {

/// Converts the `parts` to the encoding of `trained`, or without it to that of their union. With `hosts`, it
/// is collective, and the union is that of all hosts. Returns a note on a union, or on a category that
/// `trained` lacks. Throws Fault::data if the tables have different columns.
[[nodiscard]] std::string join_tables(std::vector<SplitPart>& parts, const Dataset* trained,
                                      const Hosts* hosts);

}  // namespace lockstep::data
