#include "data/loader/dataset_source.h"

#include <algorithm>
#include <utility>

#include "core/text.h"
#include "data/loader/shard_kinds.h"
#include "data/loader/store_images.h"
#include "data/schema/boxes/original_rows.h"
#include "data/schema/tensor_access.h"

namespace lockstep::data {
namespace {

/// In pixels of the input, which may be a window of the stored image.
std::shared_ptr<const std::vector<IgnoredBoxes>> ignored_boxes_of(const Dataset& dataset,
                                                                  const LoaderSpec& spec) {
  std::vector<IgnoredBoxes> all = read_ignored_boxes(dataset);
  if (all.empty()) return nullptr;
  for (IgnoredBoxes& image : all)
    for (std::vector<LabelledBox>* boxes : {&image.crowds, &image.difficult})
      for (LabelledBox& box : *boxes) box = box_from_window(box, spec.image(), spec.box_window);
  return std::make_shared<const std::vector<IgnoredBoxes>>(std::move(all));
}

}  // namespace

DatasetSource::DatasetSource(const Dataset& dataset, Options settings, const Use& use)
    : dataset_(dataset),
      settings_(std::move(settings)),
      train_(use.train),
      samples_(describe_samples(dataset, settings_, use.train)),
      spec_{use.name, samples_.samples, features_of(samples_), tail_of(settings_), use.may_mask} {
  if (samples_.boxes && !train_) spec_.features.back().ignored = ignored_boxes_of(dataset, samples_);
}

void DatasetSource::join_hosts(const Hosts& hosts, bool counts) {
  hosts.require_same(dataset_.files().front().path,
                     "targets " + samples_.target.text() + " of the classes " +
                         join_texts(class_names(spec_.features.back()), ", "),
                     "import all samples together, and divide them with --samples-per-file");
  spec_.set_portion(hosts.portion(counts ? samples_.samples : 0));
}

void DatasetSource::compare_hosts(const Hosts& hosts) {
  const auto traits = hosts.index == 0 ? traits_of_samples(dataset_, settings_) : std::vector<SampleTraits>();
  spec_.shards_differ = difference_in_kind(traits, spec_.portion, hosts);
}

void DatasetSource::keep_images_on(Device device) {
  images_ = store_images(dataset_, settings_, train_, device);
}

std::unique_ptr<Loader> DatasetSource::make_loader(const LoaderOptions& options) const {
  LoaderOptions with_images = options;
  with_images.images = images_;
  return data::make_loader(dataset_, settings_, with_images, spec_);
}

std::int64_t DatasetSource::steps_per_epoch(const Shard& shard, std::int64_t microbatch) const {
  if (settings_.text("sharding") != "files") return DataSource::steps_per_epoch(shard, microbatch);
  return steps_of_files(dataset_, spec_.samples, microbatch, shard, spec_.tail);
}

std::vector<std::string> DatasetSource::class_names(const Feature& target) const {
  return names_of_classes(dataset_, target.classes);
}

}  // namespace lockstep::data
