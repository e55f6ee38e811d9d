// The trainer's view of data: a DataSource describes one split and creates loaders for it.
//
// Each epoch has one global order, a function of seed and epoch. With G microbatches of m samples per step,
// microbatch j of step t starts at position (t * G + j) * m, for any number of ranks. Exact resume depends on
// this, so a source must derive its random numbers from the seed and that position.
#pragma once

#include <cstddef>
#include <cstdint>
#include <functional>
#include <memory>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "core/device/memory.h"
#include "core/tensor/microbatch.h"
#include "data/resample.h"
#include "data/sampler.h"

namespace lockstep::data {

struct Grid;
struct IgnoredBoxes;

/// Describes one tensor of a sample.
struct Feature {
  std::string name;
  Dtype dtype = Dtype::f32;
  Shape shape = {};                ///< without the batch axis
  std::int64_t classes = 0;        ///< the number of classes or the vocabulary size; 0 for continuous values
  bool tokens = false;             ///< the classes are the tokens of a text
  std::vector<double> scale = {};  ///< per channel: what normalisation divided by; empty: not normalised
  std::string units = {};          ///< before normalisation, such as "K"
  std::shared_ptr<const Grid> grid = {};  ///< coordinates, if there are any
  bool boxes = false;  ///< bounding boxes of `classes` classes: f32 [rows, 5], see data/boxes.h
  PlaneSize image =
      {};  ///< with boxes: the size of the input, to which predictions are clipped; may be empty
  /// With boxes, in an evaluation split: by sample, in pixels of the input. Null if there are none.
  std::shared_ptr<const std::vector<IgnoredBoxes>> ignored = {};
};

struct SourceSpec {
  std::string name;  ///< for the log
  std::int64_t samples = 0;
  std::vector<Feature> features;
  Tail tail = Tail::drop;
  /// False promises that no target is ignored or missing, which saves a small all-reduce per step.
  bool may_mask = true;
  /// If the source forms its own batches, the usual samples of a step over all ranks; otherwise 0.
  std::int64_t own_batch = 0;
  bool own_batch_varies = false;  ///< not only in the last step of an epoch
  Portion portion = {};
  /// With a portion: how the shards differ in kind (data/loader/shard_kinds.h). Empty if they are alike.
  std::string shards_differ = {};

  /// Makes this the description of data in shards.
  void set_portion(const Portion& own);
  /// Throws Fault::config, listing the available names, if there is no such feature.
  [[nodiscard]] const Feature& at(std::string_view feature) const;
};

/// What a model gets from a source, for the start of the log.
struct ReadSummary {
  std::vector<std::string> lines;  ///< each begins with a label
  std::vector<std::string> warnings;
};

/// The microbatches of one rank. Used by one thread at a time.
class Loader {
 public:
  virtual ~Loader() = default;
  /// Blocks until the shard's next microbatch is read. The last LoaderOptions::keep results stay valid, until
  /// seek(). After the last sample of an evaluation, microbatches have no valid rows. A read error is
  /// rethrown by every call until seek().
  [[nodiscard]] virtual const Microbatch& next() = 0;
  /// The microbatch that next() will return after `ahead` other calls, `ahead` < LoaderOptions::prefetch.
  /// Blocks until it is read. Null if reading failed: next() throws that error in its turn.
  [[nodiscard]] virtual const Microbatch* peek(std::int64_t ahead) = 0;
  /// Moves to the shard's first microbatch of `step` without reading earlier ones.
  virtual void seek(std::int64_t step) = 0;
  /// Like seek(), but from now on until the next seek() only the microbatches given to append() are read.
  virtual void clear() = 0;
  /// After clear(): queues `count` microbatches from index `first`, which is t * G + j, and prefetches them.
  virtual void append(std::int64_t first, std::int64_t count) = 0;
  /// The total time spent waiting for data.
  [[nodiscard]] virtual double waited_s() const = 0;
  /// With SourceSpec::own_batch: the samples over all ranks of a step that has just been read. 0: unknown.
  [[nodiscard]] virtual std::int64_t samples_in(std::int64_t /*step*/) const { return 0; }
  /// A log message about the last partial batch of an epoch, or empty.
  [[nodiscard]] virtual std::string tail_note() const { return {}; }
};

struct LoaderOptions {
  std::uint64_t seed = 0;
  std::int64_t microbatch = 1;
  Shard shard = {};
  Tail tail = Tail::drop;
  bool train = true;        ///< shuffle and augment; false: one pass in order, with padding at the end
  bool refuse_nan = false;  ///< reject NaN in inputs even if the data declares no missing values
  int keep = 2;             ///< microbatches that stay valid
  int prefetch = 4;         ///< microbatches read ahead
  /// If not null, the first tensor holds views of these device-resident images.
  std::shared_ptr<const StoredImages> images = {};
  /// Allocates the tensors, for example in pinned memory; empty: plain host memory.
  std::function<Memory(std::size_t)> allocate = {};
  std::int64_t subset = 0;           ///< see SamplerOptions
  std::int64_t steps_per_epoch = 0;  ///< needed for data in shards
  bool is_trial = false;             ///< full microbatches of the samples at hand, also for data in shards
};

/// One split of a dataset, identical on all ranks. Most sources derive from IndexedSource.
class DataSource {
 public:
  virtual ~DataSource() = default;
  [[nodiscard]] virtual const SourceSpec& spec() const noexcept = 0;
  /// The source must outlive the loader.
  [[nodiscard]] virtual std::unique_ptr<Loader> make_loader(const LoaderOptions& options) const = 0;
  /// Must be equal on all ranks. The default assumes that every rank can read every sample.
  [[nodiscard]] virtual std::int64_t steps_per_epoch(const Shard& shard, std::int64_t microbatch) const;
  /// Labels for the confusion matrix. The default is "class 0", "class 1" and so on.
  [[nodiscard]] virtual std::vector<std::string> class_names(const Feature& target) const;
};

/// A source that reads samples of a fixed shape by index, like a map-style dataset in PyTorch. It gets
/// shuffling, sharding and prefetching from this class.
class IndexedSource : public DataSource {
 public:
  explicit IndexedSource(SourceSpec spec, int threads = 1);
  [[nodiscard]] const SourceSpec& spec() const noexcept final { return spec_; }
  [[nodiscard]] std::unique_ptr<Loader> make_loader(const LoaderOptions& options) const final;
  /// Writes `pick.samples` into one dense array per feature. Called by `threads` threads per loader.
  virtual void read(const Pick& pick, const LoaderOptions& options,
                    std::span<std::byte* const> tensors) const = 0;

 private:
  SourceSpec spec_;
  int threads_;
};

}  // namespace lockstep::data
