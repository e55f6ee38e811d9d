// Writes the tensors that `import hdf5 --tensors` selects, divided into splits, with their statistics.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "data/hdf5/writer.h"
#include "data/schema/read_targets.h"
#include "data/split_names.h"

namespace lockstep::data {

/// The HDF5 datasets of one imported tensor.
struct ImportSource {
  std::string where;                                ///< file and dataset, for errors
  std::vector<std::unique_ptr<BlockCache>> caches;  ///< one a dataset
  StoredTensor tensor;
  std::int64_t gaps = 0;            ///< missing elements that were copied
  TargetInfo classes;               ///< of labels
  std::vector<bool> series_starts;  ///< see TimeSeries

  [[nodiscard]] std::int64_t samples() const { return tensor.rows * tensor.samples_per_row; }
};

/// Consecutive rows of all sources that come from one place.
struct ImportPart {
  std::string origin;
  std::int64_t rows = 0;
  SplitKind split = SplitKind::train;
  bool is_one_sample = false;
};

/// `settings` are the importer's. `measures` is false for samples that are only predicted.
[[nodiscard]] Written copy_sources(std::vector<ImportSource> sources, const std::vector<ImportPart>& parts,
                                   const Options& settings, bool measures);

}  // namespace lockstep::data
