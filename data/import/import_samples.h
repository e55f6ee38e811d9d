// Imports the splits of HDF5 files as the data loader reads them, so training results do not change.
#pragma once

#include <span>
#include <string>

#include "core/config/options.h"
#include "data/dataset.h"
#include "data/hdf5/writer.h"

namespace lockstep::data {

/// Writes the input and target of every split, found by their usual names. Takes the importer's settings.
/// The NumPy importer, which has fewer settings and assigns the splits itself, passes its temporary `copy` of
/// the input.
[[nodiscard]] Written import_samples(const Options& settings, const std::string& copy = {});

/// Gathers one tensor from other files as an earlier import did, into the split "train" of `output`.
/// `mapping` is a line of that import's attribute "sources", and `options` is its attribute "source_options".
[[nodiscard]] Written repeat_import(const std::vector<std::string>& files, const std::string& mapping,
                                    const std::string& options, const std::string& output);

inline constexpr const char* kNothingHeldOut =
    "--validation-fraction holds out nothing, because the first axis is too short";

/// Index of the model input, found by name or as the only tensor other than the target; -1 if unknown.
[[nodiscard]] int find_input(std::span<const std::string> names);

/// The class of each sample, read from the tensor at `target`.
[[nodiscard]] std::vector<std::int32_t> labels_of(const Dataset& dataset, int target);

}  // namespace lockstep::data
