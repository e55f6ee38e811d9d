// Which lines of the user's Python code the time of each activity goes to (python/lockstep/_base/lines.py).
//
// Stack samples only give a line's *share* of an activity. The activity's time is measured exactly, so a
// line's time is the product of the two, and never exceeds the time that the verdict reports.
#pragma once

#include <cstddef>
#include <map>
#include <string>
#include <tuple>
#include <vector>

#include "comm/collectives.h"
#include "job/bottleneck/activity.h"
#include "job/report/run_status.h"

namespace lockstep::trainer {

struct LineSamples {
  struct Place {
    std::string file;  ///< empty if the sample was not in the user's code
    int line = 0;
    std::string function;
    bool outside_model = false;  ///< neither in the call of a module nor in PyTorch's own Python code

    bool operator<(const Place& other) const {
      return std::tie(file, line, function, outside_model) <
             std::tie(other.file, other.line, other.function, other.outside_model);
    }
  };
  struct Weight {
    double seconds = 0, samples = 0;
  };
  ByActivity<std::map<Place, Weight>> places;

  void add(Activity activity, const Place& place, Weight weight);
  LineSamples& operator+=(const LineSamples& more);
  /// Divides `ms` of this activity among its sampled lines, and returns them, the slowest first.
  [[nodiscard]] std::vector<SlowLine> divide(Activity activity, double ms) const;
  /// Like divide() for the forward pass, but returns only lines outside the model that have enough samples to
  /// predict a gain.
  [[nodiscard]] std::vector<SlowLine> outside_model(double forward_ms) const;
};

/// Adds up the times of a line that occurs more than once, such as one that loads a batch and calls the
/// model.
[[nodiscard]] std::vector<SlowLine> merge_repeats(const std::vector<SlowLine>& lines);

/// What Python has observed on one rank.
struct ObservedCode {
  LineSamples lines;                  ///< the samples since the previous report
  std::vector<std::string> settings;  ///< the costly settings in use; see setting_advice()
};

/// Reads the JSON object of report() in lines.py.
[[nodiscard]] ObservedCode read_observed_code(const std::string& json);

/// Collective. Returns, for each activity, the slowest lines of the rank that has spent most time on it,
/// because the other ranks wait for that rank.
[[nodiscard]] LineSamples combine_lines(const LineSamples& own, comm::Control& control);

}  // namespace lockstep::trainer
