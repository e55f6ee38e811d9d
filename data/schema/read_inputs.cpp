#include "data/schema/read_inputs.h"

#include <algorithm>
#include <cmath>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/schema/converted_rows.h"
#include "data/schema/layout.h"

namespace lockstep::data {
namespace {

/// Reads log(1 + x) as f32. Missing elements stay missing.
void read_as_log1p(StoredTensor& tensor) {
  convert_samples(tensor,
                  [spec = tensor.spec, where = tensor.where](const std::byte* stored, std::int64_t first,
                                                             std::size_t samples, std::byte* into) {
                    const auto each = static_cast<std::size_t>(spec.shape.count());
                    for (std::size_t i = 0; i < samples * each; ++i) {
                      const bool gap = spec.missing && is_missing(stored, spec.dtype, i);
                      const float value = gap ? kMissing<float> : element_as<float>(stored, spec.dtype, i);
                      if (value <= -1)
                        throw Error(Fault::data,
                                    fmt::format("{}, sample {}: log(1 + x) is undefined for {}", where,
                                                static_cast<std::size_t>(first) + i / each, value),
                                    "set data.input_transform to none, or declare the value as missing");
                      reinterpret_cast<float*>(into)[i] = value == 0 ? 0 : std::log1p(value);
                    }
                  });
  tensor.spec.dtype = Dtype::f32;
}

}  // namespace

void read_inputs(StoredTensor& input, const Options& settings) {
  if (settings.text("input_transform") == "log1p") read_as_log1p(input);
  if (const auto wanted = settings.integers("shape"); !wanted.empty()) {
    const Shape shape(wanted);
    if (std::ranges::any_of(wanted, [](std::int64_t each) { return each < 1; }) ||
        shape.count() != input.spec.shape.count()) {
      throw Error(
          Fault::config,
          fmt::format("{} {} does not match the {} elements per sample of '{}'", settings.where("shape"),
                      shape.text(), input.spec.shape.count(), input.spec.name),
          "use a shape with that many elements, for example [3, 32, 32] for rows of 3072");
    }
    input.spec.shape = shape;
  }
  const int spatial_axes = static_cast<int>(settings.integer("spatial_axes"));
  std::vector<std::int64_t> extents = input.spec.shape.extents();
  if (spatial_axes > 0 && std::ssize(extents) == spatial_axes + 2 && extents.front() == 1) {
    extents.erase(extents.begin());  // the importer adds a channel axis to samples with two axes
    input.spec.shape = Shape(extents);
  }
  if (spatial_axes == 0 || std::ssize(extents) == spatial_axes + 1)
    return order_axes(input, settings.text("layout"), spatial_axes);
  if (std::ssize(extents) != spatial_axes)
    throw Error(Fault::config,
                fmt::format("{} is {}, but samples of '{}' have shape {}", settings.where("spatial_axes"),
                            spatial_axes, input.spec.name, input.spec.shape.text()),
                "count the axes of a sample without its channel axis");
  extents.insert(extents.begin(), 1);
  input.spec.shape = Shape(extents);
}

}  // namespace lockstep::data
