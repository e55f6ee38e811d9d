// Example predictions for the evaluation report, each with its input and target.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "data/dataset.h"
#include "data/loader/loader.h"
#include "trainer/files/png.h"
#include "trainer/metric/metric.h"

namespace lockstep::trainer {

struct Example {
  std::string place;  ///< file and sample index
  double loss = 0;
  bool wrong = false;        ///< misclassified
  bool hardest = false;      ///< selected for its high loss, not by position
  std::string target, said;  ///< class probabilities or values; empty if shown as images or tokens
  std::vector<std::pair<std::string, ReportImage>> pictures;  ///< with captions
  std::vector<std::pair<std::string, std::string>> fields;    ///< tabular data: column names and values
  std::vector<std::pair<std::string, double>> tokens;         ///< text: each token and its loss
};

/// Observes every microbatch of a rank and keeps evenly spaced samples and those with the highest losses.
class ExampleCollector {
 public:
  /// `settings` is the "data" section and `microbatches` the number to expect. `samples` and `spec` must
  /// outlive this object.
  ExampleCollector(const data::Dataset& samples, const data::LoaderSpec& spec, const Options& settings,
                   std::int64_t microbatches);
  void look(const Evaluated& batch, const data::Microbatch& fed);
  /// Reads the images from the dataset as stored, without preprocessing.
  [[nodiscard]] std::vector<Example> examples() const;

 private:
  struct Kept {
    std::int64_t index = 0;
    double loss = 0;
    std::vector<float> input, prediction, target, losses;  ///< tokens and labels too, as numbers
  };
  [[nodiscard]] Kept row_of(const Evaluated& batch, const data::Microbatch& fed, std::int64_t row) const;
  [[nodiscard]] Example shown(const Kept& kept) const;
  void describe_class(const Kept& kept, Example& example) const;
  void describe_values(const Kept& kept, Example& example) const;
  void describe_cells(const Kept& kept, Example& example) const;
  void describe_tokens(const Kept& kept, Example& example) const;
  void add_example_images(const Kept& kept, Example& example) const;

  const data::Dataset& samples_;
  const data::LoaderSpec& spec_;
  int input_;  ///< index among a sample's tensors; -1 for text
  std::int64_t every_, seen_ = 0;
  std::vector<Kept> spread_, hardest_;
};

/// The names of `classes` classes from the dataset. An unnamed class gets its label in the files: "class 3".
[[nodiscard]] std::vector<std::string> names_of_classes(const data::Dataset& samples, std::int64_t classes);

}  // namespace lockstep::trainer
