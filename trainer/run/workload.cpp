#include "trainer/run/workload.h"

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

namespace lockstep::trainer {

namespace {

std::string feature_text(const data::Feature& feature) {
  return fmt::format("{} {}", name_of(feature.dtype), feature.shape.text()) +
         (feature.classes > 0 ? fmt::format(" with {} classes", feature.classes) : "");
}

}  // namespace

void check_sources(const data::DataSource& trained, const data::DataSource& evaluated) {
  const data::SourceSpec &training = trained.spec(), &evaluation = evaluated.spec();
  for (const data::SourceSpec* source : {&training, &evaluation})
    if (source->samples <= 0)
      throw Error(Fault::data, "data source '" + source->name + "' has no samples",
                  "use a split with at least one sample");
  for (const data::Feature& feature : training.features) {
    const std::string ours = feature_text(feature), theirs = feature_text(evaluation.at(feature.name));
    if (ours != theirs)
      throw Error(Fault::data,
                  fmt::format("tensor '{}' is {} in '{}', but {} in '{}'", feature.name, ours, training.name,
                              theirs, evaluation.name),
                  "preprocess both splits in the same way");
  }
}

}  // namespace lockstep::trainer
