#include "comm/compress/patterns/pattern.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "comm/compress/compressor.h"
#include "comm/compress/own.h"
#include "comm/compress/rules.h"

namespace lockstep::comm {
namespace {

/// The libraries and shared memory add values without passing them through a codec.
bool has_own_messages(const Schedule* named) {
  return named != nullptr && !named->library() && !named->shared();
}

bool follows(PayloadPattern pattern, const Schedule& named) {
  if (pattern == PayloadPattern::two_shot) return named.name() == schedule_called("two_shot")->name();
  return pattern == PayloadPattern::all_reduce ||
         (pattern == PayloadPattern::any_plan && has_own_messages(&named));
}

}  // namespace

const Schedule* payload_algorithm(const Schedule* named, const Topology& topology) {
  static const std::unique_ptr<const Schedule> kStaged = schedule_called("hierarchical");
  const Schedule* const algorithm = has_own_messages(named) ? named : kStaged.get();
  return topology.ranks() == 1 || algorithm->is_two_shot(topology) ? nullptr : algorithm;
}

std::string pattern_name(const std::string& compressor, const CompressionOptions& options,
                         const Topology& topology) {
  if (options.point_to_point) return "point-to-point messages";
  const PayloadPattern pattern = compressor_row(compressor).traits.pattern;
  if (pattern == PayloadPattern::all_gather) return "all-gather";
  if (pattern == PayloadPattern::all_reduce)
    return options.algorithm ? std::string(options.algorithm->name()) : "all-reduce";
  const Schedule* const followed = payload_algorithm(options.algorithm.get(), topology);
  if (pattern == PayloadPattern::two_shot || followed == nullptr) return "two-shot exchange";
  return followed == options.algorithm.get() ? std::string(followed->name()) : "two-shot exchange in stages";
}

bool follows_plans(const CompressionOptions& options) {
  return std::ranges::any_of(SlotRules(options).names(), [](const std::string& name) {
    return compressor_row(name).traits.pattern == PayloadPattern::any_plan;
  });
}

std::vector<std::string> other_pattern_notes(const CompressionOptions& options) {
  std::vector<std::string> notes;
  if (!options.algorithm) return notes;
  for (const std::string& name : SlotRules(options).names()) {
    if (!options.point_to_point && follows(compressor_row(name).traits.pattern, *options.algorithm)) continue;
    notes.push_back(
        fmt::format("{} cannot follow the {}, which only the uncompressed tensors take; its pattern is: {}",
                    name, options.algorithm->name(), pattern_name(name, options, 1)));
  }
  return notes;
}

std::string compressed_share_text(const std::string& compressor, double share) {
  constexpr double kNoSaving = 0.9;
  std::string text =
      fmt::format("{} sends {:.3g} % of the bytes of an uncompressed exchange", compressor, 100 * share);
  if (share < kNoSaving) return text;
  return "warning: " + text +
         ", so it saves nothing; warm-up steps, 1-D tensors and those below compress.min_elements are never "
         "compressed, and a low-rank compressor needs matrices that are much larger than its rank";
}

}  // namespace lockstep::comm
