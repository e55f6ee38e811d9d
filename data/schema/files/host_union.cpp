#include "data/schema/files/host_union.h"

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
namespace {

constexpr char kValuesMark = '+', kErrorMark = '!';

}  // namespace

Portion Hosts::portion(std::int64_t samples) const {
  const std::vector<std::string> sizes = gather(std::to_string(samples)),
                                 counts = gather(std::to_string(ranks));
  Portion part{.index = index, .ranks = ranks, .samples = samples, .least = samples / ranks};
  for (std::size_t host = 0; host < sizes.size(); ++host) {
    const std::int64_t size = std::stoll(sizes[host]), count = std::stoll(counts[host]);
    if (host == own) part.first = part.all;
    part.all += size;
    part.most = std::max(part.most, steps_of(size, count, Tail::wrap));
    part.least = std::min(part.least, size / count);
  }
  return part;
}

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
  union_ = std::make_unique<HostUnion>(*this, hosts, std::bind_front(&Hdf5Samples::read_own, this));
}

HostUnion::HostUnion(const Dataset& own, const Hosts& hosts, Reader read_own)
    : own_(own),
      hosts_(hosts),
      read_own_(read_own ? std::move(read_own) : std::bind_front(&Dataset::read, &own)) {
  std::vector<std::string> ranges;
  for (const FileRange& file : own.files())
    ranges.insert(ranges.end(), {file.path, std::to_string(file.count)});
  for (const std::string& packed : hosts.gather(pack_records(ranges))) {
    starts_.push_back(size_);
    const std::vector<std::string> items = unpack_records(packed);
    for (std::size_t i = 0; i < items.size(); i += 2)
      size_ += files_.emplace_back(FileRange{items[i], size_, std::stoll(items[i + 1])}).count;
  }
}

std::string HostUnion::where(std::int64_t index) const {
  const FileRange& file = *(std::ranges::upper_bound(files_, index, {}, &FileRange::first) - 1);
  return fmt::format("'{}', sample {}", file.path, index - file.first);
}

std::string HostUnion::read_part(std::size_t tensor, std::span<const std::int64_t> indices) const try {
  std::vector<std::byte> values(indices.size() * sample()[tensor].bytes());
  SampleBuffers buffers{std::vector<std::byte*>(sample().size())};
  buffers.tensors[tensor] = values.data();
  read_own_(indices, buffers);
  return std::string(1, kValuesMark).append(reinterpret_cast<const char*>(values.data()), values.size());
} catch (const Error& error) {
  return pack_records({error.what(), error.hint()}).insert(0, 1, kErrorMark);
}

void HostUnion::read(std::span<const std::int64_t> indices, SampleBuffers& into) const {
  const auto host_of = [&](std::int64_t index) {
    return static_cast<std::size_t>(std::ranges::upper_bound(starts_, index) - starts_.begin()) - 1;
  };
  std::vector<std::int64_t> own;
  for (const std::int64_t index : indices)
    if (hosts_.index == 0 && host_of(index) == hosts_.own) own.push_back(index - starts_[hosts_.own]);
  for (std::size_t tensor = 0; tensor < sample().size(); ++tensor) {
    if (into.tensors.at(tensor) == nullptr) continue;
    const std::vector<std::string> all = hosts_.gather(read_part(tensor, own));
    for (const std::string_view part : all) {
      if (part.front() != kErrorMark) continue;
      const std::vector<std::string> error = unpack_records(part.substr(1));
      throw Error(Fault::data, error.at(0), error.at(1));
    }
    const std::size_t bytes = sample()[tensor].bytes();
    std::vector<std::size_t> taken(all.size());
    for (std::size_t row = 0; row < indices.size(); ++row) {
      const std::size_t host = host_of(indices[row]);
      std::memcpy(into.tensors[tensor] + row * bytes, &all[host][1 + taken[host]++ * bytes], bytes);
    }
  }
}

}  // namespace lockstep::data
