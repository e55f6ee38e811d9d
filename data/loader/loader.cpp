#include "data/loader/loader.h"

#include <algorithm>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/loader/assemble.h"
#include "data/sampler.h"

namespace lockstep::data {
namespace {

/// Samples [begin, begin + count) belong to the files of one rank.
struct OwnRange {
  std::int64_t begin = 0;
  std::int64_t count = 0;
};

OwnRange files_of_rank(const Dataset& dataset, int rank, int ranks) {
  const auto files = dataset.files();
  const auto number = static_cast<std::int64_t>(files.size());
  OwnRange range;
  for (std::int64_t i = number * rank / ranks; i < number * (rank + 1) / ranks; ++i) {
    const auto& file = files[static_cast<std::size_t>(i)];
    if (range.count == 0) range.begin = file.first;
    range.count += file.count;
  }
  return range;
}

/// Each rank deals the samples of its own files.
SamplerOptions pin_files(const Dataset& dataset, const LoaderSpec& spec, SamplerOptions sampler) {
  const Shard& shard = sampler.shard;
  sampler.steps = steps_of_files(dataset, spec.samples, sampler.microbatch, shard, sampler.tail);
  const auto own = files_of_rank(dataset, shard.rank, shard.ranks);
  sampler.begin = own.begin;
  sampler.samples = own.count;
  sampler.local = true;
  return sampler;
}

Sampler make_sampler(const Dataset& dataset, const Options& settings, const LoaderSpec& spec,
                     const LoaderOptions& options, const SourceSpec& source) {
  const bool in_shards = source.portion.ranks > 0 && !options.is_trial;
  SamplerOptions sampler = sampler_options(in_shards ? source.samples : spec.samples, options);
  sampler.shuffle = settings.boolean("shuffle");
  if (in_shards) sampler.portion = source.portion;
  sampler.steps = in_shards ? options.steps_per_epoch : 0;
  if (options.train && settings.text("sharding") == "files") sampler = pin_files(dataset, spec, sampler);
  return Sampler(sampler);
}

}  // namespace

std::int64_t steps_of_files(const Dataset& dataset, std::int64_t samples, std::int64_t microbatch,
                            const Shard& shard, Tail tail) {
  const auto files = static_cast<std::int64_t>(dataset.files().size());
  if (files < shard.ranks || samples != dataset.size()) {
    throw Error(Fault::config,
                samples != dataset.size() ? "data.sharding: files does not support token datasets"
                                          : fmt::format("data.sharding: files needs at least one file per "
                                                        "rank, but there are {} ranks and {} file(s)",
                                                        shard.ranks, files),
                "use data.sharding: global, or import into more files");
  }
  std::vector<std::int64_t> steps;
  for (int rank = 0; rank < shard.ranks; ++rank) {
    const auto count = shard_of(rank, shard.ranks, shard.per_step).count;
    steps.push_back(steps_of(files_of_rank(dataset, rank, shard.ranks).count, count * microbatch, tail));
  }
  const auto [fewest, most] = std::ranges::minmax(steps);
  if (const std::int64_t all = tail == Tail::drop ? fewest : most; all > 0) return all;
  throw Error(Fault::config, "the files of one rank contain fewer samples than its batch size",
              "use fewer ranks, a smaller batch, or `data.tail: wrap`");
}

LoaderSpec describe_samples(const Dataset& dataset, const Options& settings, bool train) {
  return make_assembler(dataset, settings, {.train = train})->spec();
}

std::vector<Feature> features_of(const LoaderSpec& spec) {
  const bool tokens = spec.input_dtype == Dtype::i32;
  return {{kInputTensor, spec.input_dtype, spec.input, tokens ? spec.classes : 0, tokens},
          {kTargetTensor, spec.target_dtype, spec.target, spec.classes, tokens, spec.target_scale,
           spec.target_units, spec.target_grid, spec.boxes, spec.image()}};
}

DatasetLoader::DatasetLoader(LoaderSpec spec, const Sampler& sampler, const LoaderOptions& options,
                             const std::vector<BatchReader>& readers)
    : PrefetchingLoader(features_of(spec), sampler, options, readers), spec_(std::move(spec)) {
  spec_.steps_per_epoch = sampler.steps_per_epoch();
  spec_.tail_note = sampler.tail_note();
}

std::unique_ptr<DatasetLoader> make_loader(const Dataset& dataset, const Options& settings,
                                           const LoaderOptions& options, const SourceSpec& source) {
  const std::shared_ptr<const Assembler> assembler = make_assembler(dataset, settings,
                                                                    {.train = options.train,
                                                                     .seed = options.seed,
                                                                     .views = options.images != nullptr,
                                                                     .refuse_nan = options.refuse_nan});
  const BatchReader reader = [assembler, scratch = Scratch{}](const Pick& pick,
                                                              std::span<std::byte* const> tensors) mutable {
    assembler->assemble(pick, tensors[0], tensors[1], scratch);
  };
  const LoaderSpec spec = assembler->spec();
  return std::make_unique<DatasetLoader>(
      spec, make_sampler(dataset, settings, spec, options, source), options,
      std::vector(static_cast<std::size_t>(settings.integer("threads")), reader));
}

}  // namespace lockstep::data
