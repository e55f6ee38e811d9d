// The metadata needed for inference without the training data: sample shapes, classes, input normalisation,
// tokenizer and table encoding. A run stores it next to its checkpoints.
#pragma once

#include <cstdint>
#include <map>
#include <memory>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "data/dataset.h"
#include "data/inference/unlabelled_samples.h"

namespace lockstep::data {

/// A fact of the schema. Runs without it ignored data.layout for volumes, and augmentation with
/// data.downsample.
inline constexpr const char* kLoaderVersion = "loader_version";

class SampleSchema final : public Dataset {
 public:
  /// `settings` is the "data" section that `trained` was opened with.
  SampleSchema(const Dataset& trained, const Options& settings);
  /// Parses the output of to_text(). Throws Fault::data, naming `origin`, for invalid text.
  SampleSchema(const std::string& text, const std::string& origin);
  [[nodiscard]] std::string to_text() const;

  /// Sets the samples to run inference on; their targets read as zeros.
  void ask(std::shared_ptr<const UnlabelledSamples> samples) { asked_ = std::move(samples); }
  /// Whether the model was trained on text.
  [[nodiscard]] bool is_text() const noexcept { return input_ < 0; }
  /// The tensor that inference samples must provide; for super-resolution, the full-resolution field. Throws
  /// Fault::config for text models.
  [[nodiscard]] const TensorSpec& input() const;
  /// Forwarded to the inference samples.
  [[nodiscard]] Origin origin(std::int64_t index) const { return asked_->origin(index); }
  [[nodiscard]] std::string_view numbered_by() const noexcept { return asked_->numbered_by(); }

  [[nodiscard]] std::int64_t size() const noexcept override { return asked_ ? asked_->size() : size_; }
  [[nodiscard]] std::span<const TensorSpec> sample() const noexcept override { return tensors_; }
  /// Throws Fault::internal if no inference samples are set.
  void read(std::span<const std::int64_t> indices, SampleBuffers& into) const override;
  [[nodiscard]] std::string fact(std::string_view key) const override;
  [[nodiscard]] std::int64_t classes() const override { return classes_; }
  [[nodiscard]] std::span<const FileRange> files() const noexcept override { return files_; }
  [[nodiscard]] std::string where(std::int64_t index) const override;

 private:
  std::vector<TensorSpec> tensors_;
  int input_ = -1;  ///< index into tensors_; -1 for text
  std::int64_t size_ = 0, classes_ = 0;
  std::map<std::string, std::string, std::less<>> facts_;
  std::vector<FileRange> files_;  ///< the first file of the dataset, for error messages
  std::shared_ptr<const UnlabelledSamples> asked_;
};

}  // namespace lockstep::data
