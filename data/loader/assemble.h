// Turns picked samples into what the model is fed: reads the tensors, checks labels, augments, normalises.
// One assembler per kind of data set: images or any tensors with a target, windows of tokens, fields.
#pragma once

#include <cstddef>
#include <cstdint>
#include <memory>
#include <optional>
#include <span>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "core/device/stored_images.h"
#include "data/dataset.h"
#include "data/loader/loader.h"
#include "data/sampler.h"
#include "data/schema/tensor_access.h"

namespace lockstep::data {

/// Buffers of one thread, reused.
struct Scratch {
  std::vector<std::byte> input;
  std::vector<std::byte> target;
  std::vector<std::int64_t> indices;
  std::vector<float> plane, field;
  std::vector<std::int32_t> labels;
};

class Assembler {
 public:
  virtual ~Assembler() = default;
  /// Shapes, dtypes, classes and the number of samples to deal.
  [[nodiscard]] virtual LoaderSpec spec() const = 0;
  /// The tensor among the data set's that feeds the model; -1: windows of a text do.
  [[nodiscard]] virtual int input_tensor() const noexcept = 0;
  /// How a device makes inputs of views of the stored images, without their pixels; none where it cannot.
  [[nodiscard]] virtual std::optional<StoredImages> images() const { return std::nullopt; }
  /// Writes a microbatch to dense host arrays. Thread-safe with a scratch of one's own. Throws Fault::data
  /// naming file and sample.
  virtual void assemble(const Pick& pick, std::byte* input, std::byte* target, Scratch& scratch) const = 0;
};

/// What an assembler is made of.
struct AssemblerOptions {
  bool train = true;
  std::uint64_t seed = 0;
  bool views = false;  ///< inputs are ImageViews: for assemblers with images()
  /// NaN in inputs ends with Fault::data also where no attribute declares missing elements: no gradient will
  /// tell of it, and max(0, NaN) may be 0.
  bool refuse_nan = false;
};

/// Chooses by the data set's tensors. Throws Fault::config when the settings do not fit them.
[[nodiscard]] std::unique_ptr<Assembler> make_assembler(const Dataset& dataset, const Options& settings,
                                                        const AssemblerOptions& options);

/// Normalises one sample, channels first, in place.
void normalise(const Normalisation& normalisation, std::span<float> sample);
/// Sets the target_scale and target_offset that undo `normalisation`.
void describe_normalised_target(const Normalisation& normalisation, LoaderSpec& spec);

/// Whether data.lead pairs a tensor with its own later values. Tensor 0 is then the input, and tensor 1 the
/// target, which is normalised in the same way.
[[nodiscard]] bool forecasts_itself(const Dataset& dataset, const Options& settings);

/// The kinds, each in its own file.
[[nodiscard]] std::unique_ptr<Assembler> assemble_samples(const Dataset&, const Options&,
                                                          const AssemblerOptions&);
[[nodiscard]] std::unique_ptr<Assembler> assemble_tokens(const Dataset&, const Options&,
                                                         const AssemblerOptions&);
[[nodiscard]] std::unique_ptr<Assembler> assemble_fields(const Dataset&, const Options&,
                                                         const AssemblerOptions&);

/// Wraps an assembler to apply `data.missing`. Missing elements are rejected, with file, sample and count, or
/// replaced by the mean; a missing target can also stay NaN, which losses ignore. Without `refuse_nan` (see
/// AssemblerOptions), NaN that no attribute declares as missing is passed to the model.
[[nodiscard]] std::unique_ptr<Assembler> treat_missing(std::unique_ptr<Assembler> assembler,
                                                       const Dataset& dataset, const Options& settings,
                                                       bool refuse_nan);

}  // namespace lockstep::data
