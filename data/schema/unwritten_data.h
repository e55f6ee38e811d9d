// Keeps data that was never written from being read as samples. HDF5 records which chunks exist, but not
// which rows of a contiguous dataset or of a chunk were written: there the evidence is a blank tail, a run of
// final rows that hold only the fill value.
#pragma once

#include <span>

#include "core/config/options.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// Checks tensors of the same samples. Throws Fault::data for a missing source file or filter. Unless the
/// setting "unwritten" is "fill", also throws for unwritten elements that are not marked as missing, and for
/// a long blank tail that all of several tensors share. Adds notes on what is tolerated.
void require_written(std::span<StoredTensor> tensors, const Options& settings);

/// Whether require_written() may report the numeric, non-empty `array`, which is `path` of `file`. For most
/// datasets, it reads only the last rows.
[[nodiscard]] bool may_be_unwritten(const Hdf5File& file, const std::string& path, const Hdf5Array& array);

}  // namespace lockstep::data
