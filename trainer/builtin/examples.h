// Example predictions for the evaluation report, each with its input and target.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <utility>
#include <vector>

#include "data/dataset.h"
#include "data/loader/loader.h"
#include "trainer/metric/example.h"

namespace lockstep::trainer {

/// Observes every microbatch of a rank and keeps evenly spaced samples and those with the highest losses.
class ExampleCollector final : public ExampleObserver {
 public:
  /// `settings` is the "data" section and `microbatches` the number to expect. `samples` and `spec` must
  /// outlive this object.
  ExampleCollector(const data::Dataset& samples, const data::LoaderSpec& spec, const Options& settings,
                   std::int64_t microbatches);
  void look(const Evaluated& batch, const Microbatch& fed) override;
  /// Reads the images from the dataset as stored, without preprocessing.
  [[nodiscard]] std::vector<Example> examples() const override;

 private:
  struct Kept {
    std::int64_t index = 0;
    double loss = 0;
    std::vector<float> input, prediction, target, losses;  ///< tokens and labels too, as numbers
  };
  [[nodiscard]] Kept row_of(const Evaluated& batch, const Microbatch& fed, std::int64_t row) const;
  [[nodiscard]] Example shown(const Kept& kept) const;
  void describe_boxes(const Kept& kept, Example& example) const;
  void describe_class(const Kept& kept, Example& example) const;
  void describe_values(const Kept& kept, Example& example) const;
  void describe_cells(const Kept& kept, Example& example) const;
  void describe_tokens(const Kept& kept, Example& example) const;
  void add_example_images(const Kept& kept, Example& example) const;

  const data::Dataset& samples_;
  const data::LoaderSpec& spec_;
  int input_;  ///< index among a sample's tensors; -1 for text
  std::int64_t every_, seen_ = 0;
  DetectionOptions detection_;
  std::vector<Kept> spread_, hardest_;
};

}  // namespace lockstep::trainer
