// Lets the hosts decide normalisation and classes from the union of their shards, with the code that decides
// them for files on one disk: each host reads its own samples, and all receive them.
#include <algorithm>
#include <cstring>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/grid.h"
#include "data/schema/files/file_survey.h"
#include "data/schema/hdf5_samples.h"
#include "data/schema/scales.h"
#include "data/schema/schema_check.h"
#include "data/schema/tensor_access.h"

namespace lockstep::data {

void Hosts::require_same(const std::string& path, const std::string& what, const std::string& hint) const {
  const std::vector<std::string> paths = gather(path), all = gather(what);
  for (std::size_t host = 0; host < all.size(); ++host)
    if (all[host] != all[0])
      throw Error(Fault::data,
                  fmt::format("the shards do not fit together: '{}' has {}, but '{}' has {}", paths[0],
                              all[0], paths[host], all[host]),
                  hint);
}

void Hdf5Samples::join_hosts(const Hosts& hosts) {
  const std::string path = ranges_.front().path;
  std::string tensors = "split '" + split_ + "'";
  for (const TensorSpec& tensor : tensors_) {
    if (!tensor.boxes) tensors += ", " + tensor.text() + (tensor.units.empty() ? "" : " in " + tensor.units);
    for (const Coordinate& each : tensor.grid ? tensor.grid->coordinates : std::vector<Coordinate>())
      if (!each.values.empty() && each.role != "time")
        tensors += fmt::format(", {} from {:g} to {:g}", each.name, each.values.front(), each.values.back());
  }
  if (fact(kNormaliseTarget).empty() && !fact("target_mean").empty())
    tensors += ", targets standardised with a mean of " + fact("target_mean");
  hosts.require_same(path, tensors, "import all samples together, and divide them with --samples-per-file");
  const std::string first = hosts.gather(path).front();
  require_same_tokens({path, fact("tokenizer")}, {first, hosts.gather(fact("tokenizer")).front()});
  require_same_columns({path, fact("table")}, {first, hosts.gather(fact("table")).front()});
  require_same_sources({path, fact("sources")}, {first, hosts.gather(fact("sources")).front()});
  for (const std::string key : {"mean", "deviation", "mean_of", "std", "format", "table", kNormaliseTarget,
                                "target_mean", "target_deviation"}) {
    const std::vector<std::string> all = hosts.gather(fact(key));
    const bool differs = std::ranges::count(all, all.front()) < std::ssize(all);
    // An empty target_mean, or kStatisticsOfAShard, makes the hosts estimate the statistics from the union.
    state(key, differs && key == "target_mean" ? "" : all.front());
    if (differs && (key == "mean" || key == "deviation")) state(kStatisticsOfAShard, "true");
  }
  std::vector<std::string> own;
  for (const FileRange& file : ranges_) own.insert(own.end(), {file.path, std::to_string(file.count)});
  for (const std::string& packed : hosts.gather(pack_records(own))) {
    host_starts_.push_back(all_samples_);
    const std::vector<std::string> items = unpack_records(packed);
    for (std::size_t i = 0; i < items.size(); i += 2)
      all_samples_ +=
          all_files_.emplace_back(FileRange{items[i], all_samples_, std::stoll(items[i + 1])}).count;
  }
  hosts_ = &hosts;
}

void Hdf5Samples::read_from_hosts(std::span<const std::int64_t> indices, SampleBuffers& into) const {
  const auto host_of = [&](std::int64_t index) {
    return static_cast<std::size_t>(std::ranges::upper_bound(host_starts_, index) - host_starts_.begin()) - 1;
  };
  std::vector<std::int64_t> own;
  for (const std::int64_t index : indices)
    if (host_of(index) == hosts_->own) own.push_back(index - host_starts_[hosts_->own]);
  for (std::size_t tensor = 0; tensor < tensors_.size(); ++tensor) {
    if (into.tensors.at(tensor) == nullptr) continue;
    const std::size_t bytes = tensors_[tensor].bytes();
    std::string values(own.size() * bytes, '\0');
    SampleBuffers buffers{std::vector<std::byte*>(tensors_.size())};
    buffers.tensors[tensor] = reinterpret_cast<std::byte*>(values.data());
    read_own(own, buffers);
    const std::vector<std::string> all = hosts_->gather(values);
    std::vector<std::size_t> taken(all.size());
    for (std::size_t row = 0; row < indices.size(); ++row) {
      const std::size_t host = host_of(indices[row]);
      std::memcpy(into.tensors[tensor] + row * bytes, &all[host][taken[host]++ * bytes], bytes);
    }
  }
}

}  // namespace lockstep::data
