// Which datasets of a NetCDF file describe others: dimension scales, and those that attributes of CF name.
#include <algorithm>
#include <set>
#include <sstream>

#include <spdlog/fmt/fmt.h>

#include "data/schema/cf/cf_conventions.h"
#include "data/schema/cf/cf_time.h"

namespace lockstep::data {
namespace {

constexpr const char* kNaming[] = {"coordinates", "bounds", "climatology", "grid_mapping", "cell_measures"};

/// xarray keeps the labels of samples as a coordinate: these names are tensors whoever names them.
constexpr const char* kTensors[] = {"image", "input", "field", "label", "target", "mask", "tokens"};

/// NetCDF keeps facts as scalars and names as texts beside the fields.
bool is_fact(const Hdf5File& file, const std::string& path) {
  if (!file.has_dataset(path)) return false;
  const auto array = file.dataset(path);
  return !array.storage().dtype || array.storage().shape.rank() == 0;
}

void add_named(const Hdf5File& file, const std::string& object, std::set<std::string>& names) {
  for (const char* key : kNaming) {
    std::istringstream words(file.attribute(object, key).value_or(""));
    for (std::string word; words >> word;) names.insert(word);
  }
}

}  // namespace

std::string time_note(const Hdf5File& file, const std::vector<std::string>& scales,
                      const std::string& tensor) {
  const auto units = [&](const std::string& scale) {
    return scale.empty() ? "" : file.attribute(scale, "units").value_or("");
  };
  const auto is_time = [&](const std::string& scale) {
    return !scale.empty() && is_time_variable(file, scale);
  };
  const auto name = [](const std::string& scale) { return scale.substr(scale.rfind('/') + 1); };
  if (scales.empty() || !units(scales.front()).starts_with("degree")) return {};
  const auto time = std::ranges::find_if(scales, is_time);
  if (time == scales.end()) return {};
  std::string order = name(*time);
  for (const std::string& scale : scales)
    if (scale != *time) order += "," + name(scale);
  return fmt::format(
      "'{}' has one sample per '{}', not per '{}': reorder the axes with `ncpdq -a {} in.nc out.nc`", tensor,
      name(scales.front()), name(*time), order);
}

bool is_netcdf(const Hdf5File& file) { return file.attribute("/", "_NCProperties").has_value(); }

std::vector<std::string> sample_datasets(const Hdf5File& file, const std::string& group) {
  const auto all = file.datasets(group);
  const std::string prefix = group == "/" ? group : group + "/";
  const bool netcdf = is_netcdf(file);
  std::set<std::string> others;
  add_named(file, group, others);
  for (const auto& name : all) {
    add_named(file, prefix + name, others);
    if (file.attribute(prefix + name, "CLASS") == "DIMENSION_SCALE") others.insert(name);
  }
  for (const char* name : kTensors) others.erase(name);
  for (const auto& name : all)
    if (netcdf && is_fact(file, prefix + name)) others.insert(name);
  auto samples = all;
  std::erase_if(samples, [&](const std::string& name) { return others.contains(name); });
  return samples.empty() ? all : samples;
}

}  // namespace lockstep::data
