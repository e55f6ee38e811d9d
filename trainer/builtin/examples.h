// A few evaluated samples for people to look at: what the model was fed, what it said, what was right.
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
  std::string place;  ///< file and number
  double loss = 0;
  bool wrong = false;        ///< another class was the likeliest
  bool hardest = false;      ///< chosen for its loss; else by its place
  std::string target, said;  ///< classes with probabilities, or numbers; empty where pictures or tokens tell
  std::vector<std::pair<std::string, Picture>> pictures;    ///< with what they show
  std::vector<std::pair<std::string, std::string>> fields;  ///< of a table's row: columns and cells
  std::vector<std::pair<std::string, double>> tokens;       ///< of a text, and the loss of each
};

/// Looks at every microbatch of a rank and keeps samples that lie evenly among them, and those with the
/// largest losses.
class ExampleKeeper {
 public:
  /// `settings` are those of section "data", `microbatches` are to come. What is lent must outlive it.
  ExampleKeeper(const data::Dataset& samples, const data::LoaderSpec& spec, const Options& settings,
                std::int64_t microbatches);
  void look(const Evaluated& batch, const data::Microbatch& fed);
  /// Reads pictures from the data set as they are stored.
  [[nodiscard]] std::vector<Example> examples() const;

 private:
  struct Kept {
    std::int64_t index = 0;
    double loss = 0;
    std::vector<float> input, prediction, target, losses;  ///< tokens and labels too, as numbers
  };
  [[nodiscard]] Kept row_of(const Evaluated& batch, const data::Microbatch& fed, std::int64_t row) const;
  [[nodiscard]] Example shown(const Kept& kept) const;
  void tell_class(const Kept& kept, Example& example) const;
  void tell_numbers(const Kept& kept, Example& example) const;
  void tell_cells(const Kept& kept, Example& example) const;
  void tell_tokens(const Kept& kept, Example& example) const;
  void show_pictures(const Kept& kept, Example& example) const;

  const data::Dataset& samples_;
  const data::LoaderSpec& spec_;
  int input_;  ///< among the tensors of a sample; -1: a text
  std::int64_t every_, seen_ = 0;
  std::vector<Kept> spread_, hardest_;
};

/// The names of `classes` classes, as the data set has them; where it has none "class 3", by the
/// number in its files.
[[nodiscard]] std::vector<std::string> names_of_classes(const data::Dataset& samples, std::int64_t classes);

}  // namespace lockstep::trainer
