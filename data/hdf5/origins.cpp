#include "data/hdf5/origins.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"

namespace lockstep::data {

SampleOrigins::SampleOrigins(const Hdf5File& file, const std::string& group) {
  if (!file.attribute("/", "format") || !file.has_dataset(group + "/origin/runs")) return;
  const Hdf5Array names = file.dataset(group + "/origin/names"), runs = file.dataset(group + "/origin/runs");
  names_ = names.read_texts(0, names.storage().shape.count());
  const Shape& shape = runs.storage().shape;
  if (shape.rank() == 2 && shape[1] == 3) runs_.resize(static_cast<std::size_t>(shape[0]));
  if (!empty()) runs.read({runs_.data(), shape.count(), Dtype::i64});
  const auto has_name = [&](const auto& run) { return run[1] >= 0 && run[1] < std::ssize(names_); };
  if (empty() || runs_[0][0] != 0 || !std::ranges::all_of(runs_, has_name))
    throw Error(Fault::data, runs.where() + " is corrupt", "import the data again");
}

void SampleOrigins::add(std::int64_t sample, const std::string& name, std::int64_t row) {
  if (names_.empty() || names_.back() != name) {
    names_.push_back(name);
  } else if (row >= 0 && row - runs_.back()[2] == sample - runs_.back()[0]) {
    return;
  }
  runs_.push_back({sample, std::ssize(names_) - 1, row});
}

void SampleOrigins::write(Hdf5File& file, const std::string& group) const {
  if (empty()) return;
  file.make_group(group + "/origin");
  file.write_texts(group + "/origin/names", names_);
  auto runs = runs_;  // FlatSpan has no const form
  const std::int64_t count = std::ssize(runs);
  file.make_dataset(group + "/origin/runs", Dtype::i64, Shape{count, 3})
      .write_rows(0, count, {runs.data(), 3 * count, Dtype::i64});
}

std::string SampleOrigins::text(std::int64_t sample) const {
  if (empty()) return {};
  const auto& [first, name, row] =
      *std::prev(std::ranges::upper_bound(runs_, sample, {}, [](const auto& run) { return run[0]; }));
  return names_[static_cast<std::size_t>(name)] + (row < 0 ? "" : fmt::format("[{}]", row + sample - first));
}

}  // namespace lockstep::data
