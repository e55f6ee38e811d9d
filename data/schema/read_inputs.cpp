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
  order_axes(input, settings.text("layout"));
}

}  // namespace lockstep::data
