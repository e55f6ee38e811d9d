// Decides what the targets of a split are: classes, by number or by name, masks of classes, or numbers to
// predict. The same for all files of a data set, so that a number means one class everywhere.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <vector>

#include "data/loader/loader.h"
#include "data/schema/stored_tensor.h"

namespace lockstep::data {

/// What is known before the targets are read.
struct TargetQuestion {
  Targets kind = Targets::any;
  std::int64_t classes = 0;          ///< that settings or files state; 0: neither
  std::int64_t ignored = 0;          ///< the label that does not count
  std::int64_t first = 0;            ///< the number of the first class
  Shape input;                       ///< of a sample, channels first: masks have its height and width
  std::vector<std::string> names;    ///< of the classes that a model was trained on; empty: these are they
  std::int64_t trained_classes = 0;  ///< how many that model has; 0 for training data
};

struct TargetAnswer {
  bool classes = false;            ///< the targets are class numbers now
  std::int64_t count = 0;          ///< of classes, where the form of the targets tells it
  std::int64_t first = 0;          ///< the number that the files give the first class
  std::vector<std::string> names;  ///< of the classes in order; empty: they have none
  std::string note;
};

/// Puts readers around those of `files`, one tensor a file, so that they give what the question asks for.
/// Throws Fault::config, asking what is meant, for whole numbers in floats that may be either.
[[nodiscard]] TargetAnswer read_targets(std::span<StoredTensor* const> files, const TargetQuestion& question);

}  // namespace lockstep::data
