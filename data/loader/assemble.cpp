#include "data/loader/assemble.h"

#include <utility>

namespace lockstep::data {

std::unique_ptr<Assembler> make_assembler(const Dataset& dataset, const Options& settings,
                                          const AssemblerOptions& options) {
  const auto tensors = dataset.sample();
  const std::string input = settings.text("input");
  const bool tokens = tensor_index(dataset, "tokens") >= 0 && (input.empty() || input == "tokens");
  if (tokens && tensors[static_cast<std::size_t>(tensor_index(dataset, "tokens"))].shape.rank() == 0) {
    return assemble_tokens(dataset, settings, options);
  }
  auto assembler = settings.integer("downsample") > 1 ? assemble_fields(dataset, settings, options)
                                                      : assemble_samples(dataset, settings, options);
  return treat_missing(std::move(assembler), dataset, settings, options.refuse_nan);
}

}  // namespace lockstep::data
