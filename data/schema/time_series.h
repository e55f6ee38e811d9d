// Forecast samples: the input of one time step with the target of a later one. A series is a run of samples
// that are consecutive in time. It may continue across files, and a pair never leaves it.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "data/schema/hdf5_samples.h"

namespace lockstep::data {

struct TimeSeries {
  std::vector<bool> starts;         ///< per sample: it does not follow the previous one
  double step_s = 0;                ///< the median time step; 0 without a time coordinate in known units
  bool untimed_files = false;       ///< a series ends with a file only because there is no time coordinate
  std::string time_name = {};       ///< the variable that has the times; empty if there is none
  std::string unchecked_axis = {};  ///< a dimension of the samples along which no times were found
};

/// A series ends at an irregular time step, where an importer recorded it, and between files unless their
/// times continue. With `continuous`, only the importer's record counts.
[[nodiscard]] TimeSeries find_series(std::span<const SplitPart> parts, bool continuous);

/// TimeSeries::starts for a dataset whose first `sample_axes` axes index samples, the last of them time.
[[nodiscard]] std::vector<bool> series_starts_of(const StoredTensor& tensor, int sample_axes);

/// The samples that start a series, other than the first, if only the rows whose `held` is `which` are kept.
[[nodiscard]] std::vector<std::int64_t> kept_series_starts(const std::vector<bool>& starts,
                                                           const std::vector<bool>& held, bool which);

struct LeadOptions {
  int input = 0, target = 0;  ///< tensors of the time steps; they may be the same
  std::int64_t lead = 1;
  const Dataset* trained = nullptr;  ///< its time step is compared with that of the series
};

/// A dataset of two tensors, the input and the target `lead` steps later, under their stored names. Throws
/// Fault::data if no series is long enough.
[[nodiscard]] std::unique_ptr<Dataset> pair_time_steps(std::unique_ptr<Dataset> steps,
                                                       const TimeSeries& series, const LeadOptions& options);

}  // namespace lockstep::data
