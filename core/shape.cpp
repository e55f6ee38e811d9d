#include "core/shape.h"

#include "core/text.h"

namespace lockstep {

std::string Shape::text() const {
  return "[" + join_texts(extents_, ", ", [](std::int64_t extent) { return std::to_string(extent); }) + "]";
}

}  // namespace lockstep
