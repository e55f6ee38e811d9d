// What a model says to new samples, for people and programs: a table on the terminal, CSV, JSON lines, HDF5.
#pragma once

#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "core/shape.h"
#include "data/inference/unlabelled_samples.h"

namespace lockstep::trainer {

/// What is said to each sample.
struct AnswerForm {
  std::vector<std::string> classes;  ///< their names; empty: the model predicts numbers
  Shape shape;                       ///< of classes or numbers of one sample: [], [height, width], ...
  std::string units;                 ///< of numbers; empty when the data does not say
  std::string numbered_by;           ///< as data::NewSamples
  std::int64_t samples = 0;

  /// One class, or one number.
  [[nodiscard]] bool single() const noexcept { return shape.count() == 1; }
};

class AnswerWriter {
 public:
  virtual ~AnswerWriter() = default;
  /// The next sample's. `values` are probabilities [classes, shape...], or numbers [shape...] in the units of
  /// the data.
  virtual void add(const data::Origin& origin, std::span<const float> values) = 0;
  /// Writes everything out; only then a file appears under its name. Throws Fault::data when the disk
  /// refuses.
  virtual void finish() = 0;
};

/// Throws Fault::config for a name that ends as none of the formats does, Fault::data for a place where
/// something stands that would be lost. Looks only.
void check_answer_file(const std::string& path);

/// By the ending of `path`; empty: the terminal. Throws Fault::config when the format has no room for such
/// answers.
[[nodiscard]] std::unique_ptr<AnswerWriter> make_answer_writer(const std::string& path,
                                                               const AnswerForm& form);

/// The formats, each in its own file.
[[nodiscard]] std::unique_ptr<AnswerWriter> answers_on_terminal(const AnswerForm& form);
[[nodiscard]] std::unique_ptr<AnswerWriter> answers_as_csv(const std::string& path, const AnswerForm& form);
[[nodiscard]] std::unique_ptr<AnswerWriter> answers_as_json(const std::string& path, const AnswerForm& form);
[[nodiscard]] std::unique_ptr<AnswerWriter> answers_as_hdf5(const std::string& path, const AnswerForm& form);

/// The classes of one answer, the likeliest first, at most `most` of them.
[[nodiscard]] std::vector<std::size_t> likeliest(std::span<const float> probabilities, std::size_t most);

/// The likeliest class of each of `points`; `probabilities` are [classes, points].
[[nodiscard]] std::vector<std::int32_t> best_classes(std::span<const float> probabilities,
                                                     std::size_t points);

}  // namespace lockstep::trainer
