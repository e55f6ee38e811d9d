#include "data/loader/sample_inputs.h"

#include <algorithm>

#include "data/loader/assemble.h"

namespace lockstep::data {

std::vector<float> evenly_spaced_inputs(const Dataset& dataset, const Options& settings, std::int64_t count) {
  const auto assembler = make_assembler(dataset, settings, {.train = false});
  const LoaderSpec spec = assembler->spec();
  Pick pick{.samples = {}, .rows = std::min(count, spec.samples)};
  for (std::int64_t i = 0; i < pick.rows; ++i) pick.samples.push_back(i * spec.samples / pick.rows);
  std::vector<float> inputs(static_cast<std::size_t>(pick.rows * spec.input.count()));
  std::vector<std::byte> targets(static_cast<std::size_t>(pick.rows * spec.target.count()) *
                                 size_of(spec.target_dtype));
  Scratch scratch;
  assembler->assemble(pick, reinterpret_cast<std::byte*>(inputs.data()), targets.data(), scratch);
  return inputs;
}

}  // namespace lockstep::data
