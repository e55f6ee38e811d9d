// Something that is measured beside our schedules: a library's own collective, or the bound that memory sets.
#pragma once

#include <cstdint>
#include <functional>
#include <string>

#include "core/device/flat_span.h"
#include "core/device/stream.h"

namespace lockstep::comm {

/// The collective that a benchmark measures. All work in place on one array, which an all-gather and a
/// reduce-scatter divide into equal chunks in rank order. An all-to-all sends such chunks of the array's
/// first half into its second half.
struct BenchedCall {
  enum class Kind : std::uint8_t { all_reduce, all_gather, reduce_scatter, broadcast, all_to_all };
  Kind kind = Kind::all_reduce;
  int root = 0;  ///< of a broadcast
};

struct Baseline {
  std::string name;  ///< "mpi_blocking"
  std::function<void(FlatSpan data)>
      run;           ///< called by every rank; blocks until `data` holds the result here
  bool sums = true;  ///< false: it only moves as many bytes
  /// On a GPU instead of `run`: enqueues.
  std::function<void(FlatSpan data, Stream& stream)> enqueue = {};
  bool scatters_to_start = false;  ///< its reduce-scatter leaves this rank's chunk at the start of `data`
};

}  // namespace lockstep::comm
