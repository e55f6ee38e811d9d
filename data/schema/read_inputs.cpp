#include "data/schema/read_inputs.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/schema/layout.h"

namespace lockstep::data {

void read_inputs(StoredTensor& input, const Options& settings) {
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
