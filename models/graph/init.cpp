// Initial values of parameters and state.
#include <algorithm>
#include <vector>

#include "core/random.h"
#include "models/graph/executor.h"
#include "models/ops/spatial.h"

namespace lockstep::models {
namespace {

/// Output c takes the middle of input c alone, as far as there are both (PyTorch's dirac_). `shape` is
/// [outputs, inputs, kernel...].
void start_as_identity(const Shape& shape, std::vector<float>& values) {
  const std::int64_t kernel = pixels_of(shape);
  std::int64_t middle = 0;
  for (const std::int64_t extent : spatial_extents(shape)) middle = middle * extent + extent / 2;
  for (std::int64_t c = 0; c < std::min(shape[0], shape[1]); ++c) {
    const auto output = values.begin() + c * shape[1] * kernel;
    std::fill_n(output, shape[1] * kernel, 0.0f);
    output[c * kernel + middle] = 1;
  }
}

std::vector<float> initial_values(const ParameterSpec& spec, std::uint64_t seed) {
  std::vector<float> values(static_cast<std::size_t>(spec.shape.count()), spec.init.value);
  if (spec.init.kind == Init::Kind::constant) return values;
  const RandomSource source(seed, "init:" + spec.name, 0);
  for (std::size_t i = 0; i < values.size(); ++i) {
    values[i] *= spec.init.kind == Init::Kind::uniform ? 2 * source.uniform(i) - 1 : source.normal(i);
  }
  if (spec.init.identity) start_as_identity(spec.shape, values);
  return values;
}

}  // namespace

void initialise(const Graph& graph, std::uint64_t seed, ParameterStore& store) {
  for (const ParameterSpec& spec : graph.parameters()) store.write(spec.name, initial_values(spec, seed));
  for (const ParameterSpec& spec : graph.states()) store.write(spec.name, initial_values(spec, seed));
}

}  // namespace lockstep::models
