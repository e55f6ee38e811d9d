#include "data/loader/dataset_source.h"

#include <utility>

#include "data/loader/store_images.h"
#include "data/schema/tensor_access.h"

namespace lockstep::data {

DatasetSource::DatasetSource(const Dataset& dataset, Options settings, const Use& use)
    : dataset_(dataset),
      settings_(std::move(settings)),
      train_(use.train),
      samples_(describe_samples(dataset, settings_, use.train)),
      spec_{use.name, samples_.samples, features_of(samples_), tail_of(settings_), use.may_mask} {}

void DatasetSource::keep_images_on(Device device) {
  images_ = store_images(dataset_, settings_, train_, device);
}

std::unique_ptr<Loader> DatasetSource::make_loader(const LoaderOptions& options) const {
  LoaderOptions with_images = options;
  with_images.images = images_;
  return data::make_loader(dataset_, settings_, with_images);
}

std::int64_t DatasetSource::steps_per_epoch(const Shard& shard, std::int64_t microbatch) const {
  if (settings_.text("sharding") != "files") return DataSource::steps_per_epoch(shard, microbatch);
  return steps_of_files(dataset_, spec_.samples, microbatch, shard, spec_.tail);
}

std::vector<std::string> DatasetSource::class_names(const Feature& target) const {
  return names_of_classes(dataset_, target.classes);
}

}  // namespace lockstep::data
