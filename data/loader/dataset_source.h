// The DataSource of the built-in datasets.
#pragma once

#include "data/loader/loader.h"

namespace lockstep::data {

class DatasetSource final : public DataSource {
 public:
  struct Use {
    bool train = false;
    bool may_mask = true;  ///< see SourceSpec
    std::string name = {};
  };
  /// `dataset` must outlive the source and its loaders, which do not refer to the source. `settings` is the
  /// "data" section.
  DatasetSource(const Dataset& dataset, Options settings, const Use& use);

  /// Collective. Makes this source the host's portion of all shards. With `counts` false, it has no samples.
  void join_hosts(const Hosts& hosts, bool counts = true);
  /// Collective, after join_hosts(). Sets SourceSpec::shards_differ.
  void compare_hosts(const Hosts& hosts);
  /// Copies the images to `device` if they qualify (store_images.h). Later loaders return views of them.
  void keep_images_on(Device device);
  [[nodiscard]] const LoaderSpec& samples() const noexcept { return samples_; }

  [[nodiscard]] const SourceSpec& spec() const noexcept override { return spec_; }
  [[nodiscard]] std::unique_ptr<Loader> make_loader(const LoaderOptions& options) const override;
  [[nodiscard]] std::int64_t steps_per_epoch(const Shard& shard, std::int64_t microbatch) const override;
  [[nodiscard]] std::vector<std::string> class_names(const Feature& target) const override;

 private:
  const Dataset& dataset_;
  Options settings_;
  bool train_;
  LoaderSpec samples_;
  SourceSpec spec_;
  std::shared_ptr<const StoredImages> images_;
};

}  // namespace lockstep::data
