// Example predictions for the evaluation report, each with its input and target.
#pragma once

#include <optional>
#include <string>
#include <utility>
#include <vector>

#include "trainer/metric/metric.h"
#include "trainer/metric/png.h"

namespace lockstep::trainer {

/// A box on the first image of an example, in the pixels of the stored sample.
struct ExampleBox {
  data::LabelledBox box;
  std::optional<float> score = {};  ///< none: a true box
};

struct Example {
  std::string place;  ///< file and sample index
  double loss = 0;
  bool wrong = false;        ///< misclassified
  bool hardest = false;      ///< selected for its high loss, not by position
  std::string target, said;  ///< class probabilities or values; empty if shown as images or tokens
  std::vector<std::pair<std::string, ReportImage>> pictures;  ///< with captions
  std::vector<std::pair<std::string, std::string>> fields;    ///< tabular data: column names and values
  std::vector<std::pair<std::string, double>> tokens;         ///< text: each token and its loss
  data::PlaneSize stored_size = {};                           ///< not empty if the target is boxes
  std::vector<ExampleBox> boxes = {};
};

/// Sees the microbatches that rank 0 evaluates, and selects examples from them.
class ExampleObserver {
 public:
  virtual ~ExampleObserver() = default;
  virtual void look(const Evaluated& batch, const Microbatch& fed) = 0;
  [[nodiscard]] virtual std::vector<Example> examples() const = 0;
};

}  // namespace lockstep::trainer
