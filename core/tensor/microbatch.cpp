#include "core/tensor/microbatch.h"

#include "core/error.h"

namespace lockstep {

const BatchTensor& Microbatch::at(std::string_view name) const {
  for (const BatchTensor& tensor : tensors)
    if (tensor.name == name) return tensor;
  std::string names;
  for (const BatchTensor& tensor : tensors) names += (names.empty() ? "" : ", ") + tensor.name;
  throw Error(Fault::config, "the batch has no tensor '" + std::string(name) + "'", "use one of: " + names);
}

}  // namespace lockstep
