// Loads microbatches from a Dataset: the tensors "input" and "target", decoded, augmented and normalised as
// the settings of section "data" say.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <span>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "core/dtype.h"
#include "core/shape.h"
#include "data/dataset.h"
#include "data/prefetching_loader.h"
#include "data/schema/open_samples.h"

namespace lockstep::data {

/// The same on every rank with files pinned to ranks (data.sharding: files): as many as the rank with the
/// fewest samples can fill (drop), or as the one with the most needs (wrap). `samples` is LoaderSpec's.
/// Throws Fault::config where ranks cannot keep to files of their own, or fill no step.
[[nodiscard]] std::int64_t steps_of_files(const Dataset& dataset, std::int64_t samples,
                                          std::int64_t microbatch, const Shard& shard, Tail tail);

/// Tells the model what it will be fed.
struct LoaderSpec {
  Shape input, target;  ///< of one sample
  Dtype input_dtype = Dtype::f32, target_dtype = Dtype::i32;
  std::int64_t classes = 0;  ///< labels or vocabulary size; 0 for fields
  /// Per channel, where targets are normalised: stored number = target * scale + offset. Empty: as stored.
  std::vector<double> target_scale = {}, target_offset = {};
  std::string target_units = {};  ///< of the stored numbers, "K"; empty when the files do not say
  std::int64_t samples = 0;       ///< samples, or windows of a token set
  std::int64_t steps_per_epoch = 0;
  std::string tail_note;  ///< a sentence for the log on samples that fill no step; empty when all do
  std::shared_ptr<const Grid> target_grid = {};  ///< null if the targets have no coordinates
  bool pads_targets = false;                     ///< augmentation may add padding, which the loss ignores
  std::string augment_note = {};  ///< for the log, if augmentation leaves a vector target unchanged
  bool boxes = false;             ///< the target is bounding boxes of `classes` classes (data/boxes.h)
  Box box_window = {};            ///< with boxes: the part of a stored image that evaluation feeds

  /// With boxes: the height and width of the input.
  [[nodiscard]] PlaneSize image() const { return boxes ? PlaneSize{input[1], input[2]} : PlaneSize{}; }
};

/// The tensors "input" and "target".
[[nodiscard]] std::vector<Feature> features_of(const LoaderSpec& spec);

class DatasetLoader final : public PrefetchingLoader {
 public:
  DatasetLoader(LoaderSpec spec, const Sampler& sampler, const LoaderOptions& options,
                const std::vector<BatchReader>& readers);
  [[nodiscard]] const LoaderSpec& spec() const noexcept { return spec_; }

 private:
  LoaderSpec spec_;
};

/// The keys of section "data" that say how samples become inputs: choice of tensors, normalisation,
/// augmentation, windows, down-sampling, sharding, threads. Which files and splits is the caller's to
/// declare.
[[nodiscard]] std::span<const Setting> loader_settings();

[[nodiscard]] Tail tail_of(const Options& settings);

/// What a loader over this data set will deal out: samples, or windows of a token set. Opens no thread; the
/// spec's steps_per_epoch and tail_note are not filled in.
[[nodiscard]] LoaderSpec describe_samples(const Dataset& dataset, const Options& settings, bool train);

/// The data set must outlive the loader. Throws Fault::config for an impossible combination (more shards than
/// microbatches, ...). `source` matters only if it has a portion.
[[nodiscard]] std::unique_ptr<DatasetLoader> make_loader(const Dataset& dataset, const Options& settings,
                                                         const LoaderOptions& options,
                                                         const SourceSpec& source = {});

}  // namespace lockstep::data
