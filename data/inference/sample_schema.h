// What a trained model must know of its data to work without it: the form of a sample, the classes, how
// inputs were normalised, how texts and tables were read. A run keeps it beside its checkpoints.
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

class KnownSamples final : public Dataset {
 public:
  /// `settings` are those of section "data" that it was opened with.
  KnownSamples(const Dataset& trained, const Options& settings);
  /// From to_text(). Throws Fault::data for other text, naming `origin`.
  KnownSamples(const std::string& text, const std::string& origin);
  [[nodiscard]] std::string to_text() const;

  /// Puts these in the place of the samples that were trained on; targets read as zeros.
  void ask(std::shared_ptr<const NewSamples> samples) { asked_ = std::move(samples); }
  /// The model learned from a text.
  [[nodiscard]] bool is_text() const noexcept { return input_ < 0; }
  /// The tensor that new samples have to fill; of fields that a model refines it is the whole field. Throws
  /// Fault::config for texts.
  [[nodiscard]] const TensorSpec& input() const;
  /// Of the new samples, as they tell.
  [[nodiscard]] Origin origin(std::int64_t index) const { return asked_->origin(index); }
  [[nodiscard]] std::string_view numbered_by() const noexcept { return asked_->numbered_by(); }

  [[nodiscard]] std::int64_t size() const noexcept override { return asked_ ? asked_->size() : size_; }
  [[nodiscard]] std::span<const TensorSpec> sample() const noexcept override { return tensors_; }
  /// Without new samples there is nothing to read, which is Fault::internal.
  void read(std::span<const std::int64_t> indices, SampleBuffers& into) const override;
  [[nodiscard]] std::string fact(std::string_view key) const override;
  [[nodiscard]] std::int64_t classes() const override { return classes_; }
  [[nodiscard]] std::span<const FileRange> files() const noexcept override { return files_; }
  [[nodiscard]] std::string where(std::int64_t index) const override;

 private:
  std::vector<TensorSpec> tensors_;
  int input_ = -1;  ///< among them; -1: a text
  std::int64_t size_ = 0, classes_ = 0;
  std::map<std::string, std::string, std::less<>> facts_;
  std::vector<FileRange> files_;  ///< the first of the set, to be named in errors
  std::shared_ptr<const NewSamples> asked_;
};

}  // namespace lockstep::data
