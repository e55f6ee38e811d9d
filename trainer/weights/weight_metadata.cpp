#include "trainer/weights/weight_metadata.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>

#include "core/error.h"
#include "core/excerpt.h"
#include "core/json_text.h"
#include "core/system/input_file.h"

namespace lockstep::trainer {

std::vector<std::string> check_weight_metadata(const WeightFile& file,
                                               const models::WeightConventions& model) {
  const auto facts = model.foreign_facts();
  if (file.config.empty() || facts.empty()) return {};
  const auto config = parse_json(read_file(
      file.config, {.fault = Fault::checkpoint, .what = "the model config", .most_bytes = kMaxJsonBytes}));
  std::vector<std::string> notes;
  for (const auto& fact : facts) {
    if (!config.is_object() || !config.contains(fact.key)) continue;
    const auto& value = config[fact.key];
    const std::string said = value.is_string() ? value.get<std::string>() : value.dump();
    if (std::ranges::find(fact.values, said) != fact.values.end()) continue;
    const std::string what = fmt::format("'{}' specifies {} {}, but the model has {}", file.config, fact.key,
                                         excerpt(said), fact.values.front());
    if (!fact.setting.empty())
      throw Error(Fault::checkpoint, what, fmt::format("set {} to {}", fact.setting, excerpt(said)));
    notes.push_back(what + ": outputs will differ from those of the original model");
  }
  return notes;
}

}  // namespace lockstep::trainer
