// Imports the splits of an HDF5 file as a recipe would read them, so that importing changes no training.
#pragma once

#include <span>
#include <string>

#include "core/config/options.h"
#include "data/dataset.h"
#include "data/hdf5/writer.h"

namespace lockstep::data {

/// Writes input and target of every split, found by their usual names. `settings` are the importer's.
[[nodiscard]] Written import_samples(const Options& settings);

/// The tensor that feeds a model: by its name, or because there is no other but a target; -1: nothing tells.
[[nodiscard]] int find_input(std::span<const std::string> names);

/// The class of each sample, read from the tensor at `target`.
[[nodiscard]] std::vector<std::int32_t> labels_of(const Dataset& dataset, int target);

}  // namespace lockstep::data
