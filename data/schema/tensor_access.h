// Finds and reads the tensors of a Dataset, with their classes and normalisation.
#pragma once

#include <cstdint>
#include <span>
#include <string>
#include <string_view>
#include <vector>

#include "core/config/options.h"
#include "data/elements.h"
#include "data/schema/open_samples.h"

namespace lockstep::data {

/// The names of `classes` classes from the dataset. An unnamed class gets its label in the files: "class 3".
[[nodiscard]] std::vector<std::string> names_of_classes(const Dataset& samples, std::int64_t classes);

/// The number of classes that the settings or else the files state, 0: neither. Throws Fault::data when
/// labels of 32 bits cannot count them.
[[nodiscard]] std::int64_t classes_of(const Dataset& dataset, const Options& settings);

/// The class number that the loss ignores: of the settings, or else a fact of the opened data, since the loss
/// may name it instead.
[[nodiscard]] std::int64_t ignored_label(const Dataset& dataset, const Options& settings);

/// The stored value of an input that stands for 1: 255 for 8-bit images, and for splits that match those.
[[nodiscard]] double input_unit(const Dataset& dataset, const TensorSpec& input);

/// The numbers that the files state as attribute `key`; empty when they state nothing. Throws Fault::data
/// when it is something else.
[[nodiscard]] std::vector<double> stated_numbers(const Dataset& dataset, const std::string& key);

/// Position of a tensor among sample(); -1 when there is none of that name.
[[nodiscard]] int tensor_index(const Dataset& dataset, const std::string& name);
/// The named tensor, or when `given` is empty the first of `candidates` that exists; -1 when none does.
/// Throws Fault::config for a given name that does not exist.
[[nodiscard]] int choose_tensor(const Dataset& dataset, const std::string& given, const std::string& where,
                                std::span<const char* const> candidates);

/// y = x * scale + offset, per channel.
struct Normalisation {
  std::vector<float> scale;
  std::vector<float> offset;
  std::vector<double> mean = {}, deviation = {};  ///< the same in stored units: y = (x - mean) / deviation
};
/// Of tensor `name`, from the settings or the facts of the data set; `unit` is what the stored value 1.0 is
/// (255 for 8-bit images). Throws Fault::config when the number of channels does not fit or the facts are
/// those of another tensor.
[[nodiscard]] Normalisation normalisation_of(const Dataset& dataset, const Options& settings,
                                             const std::string& name, std::int64_t channels, double unit);

/// Reads one tensor of `indices` into `into`, which grows as needed.
void read_tensor(const Dataset& dataset, int tensor, std::span<const std::int64_t> indices,
                 std::vector<std::byte>& into);

}  // namespace lockstep::data
