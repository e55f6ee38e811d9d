#include "core/tensor/microbatch.h"

#include "core/error.h"
#include "core/text.h"

namespace lockstep {

const BatchTensor& Microbatch::at(std::string_view name) const {
  for (const BatchTensor& tensor : tensors)
    if (tensor.name == name) return tensor;
  throw Error(Fault::config, "the batch has no tensor '" + std::string(name) + "'",
              "use one of: " + join_texts(tensors, ", ", &BatchTensor::name));
}

}  // namespace lockstep
