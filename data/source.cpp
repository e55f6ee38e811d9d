#include "data/source.h"

#include <algorithm>
#include <utility>

#include "core/error.h"
#include "data/prefetching_loader.h"

namespace lockstep::data {

const Feature& SourceSpec::at(std::string_view feature) const {
  std::string names;
  for (const Feature& each : features) {
    if (each.name == feature) return each;
    names += (names.empty() ? "" : ", ") + each.name;
  }
  throw Error(Fault::config, "data source '" + name + "' has no tensor '" + std::string(feature) + "'",
              "use one of: " + names);
}

void SourceSpec::set_portion(const Portion& own) {
  portion = own;
  samples = own.all;
  tail = Tail::wrap;
  may_mask = own_batch_varies = true;
}

std::int64_t DataSource::steps_per_epoch(const Shard& shard, std::int64_t microbatch) const {
  return steps_of(spec().samples, shard.per_step * microbatch, spec().tail);
}

std::vector<std::string> DataSource::class_names(const Feature& target) const {
  std::vector<std::string> names;
  for (std::int64_t i = 0; i < target.classes; ++i) names.push_back("class " + std::to_string(i));
  return names;
}

IndexedSource::IndexedSource(SourceSpec spec, int threads)
    : spec_(std::move(spec)), threads_(std::max(1, threads)) {}

std::unique_ptr<Loader> IndexedSource::make_loader(const LoaderOptions& options) const {
  const BatchReader reader = [this, options](const Pick& pick, std::span<std::byte* const> tensors) {
    read(pick, options, tensors);
  };
  return std::make_unique<PrefetchingLoader>(spec_.features, Sampler(sampler_options(spec_.samples, options)),
                                             options,
                                             std::vector(static_cast<std::size_t>(threads_), reader));
}

}  // namespace lockstep::data
