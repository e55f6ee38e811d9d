#include "data/schema/files/contents_hint.h"

#include <algorithm>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "data/image/image_tree.h"
#include "data/io/numpy_array.h"
#include "data/schema/split_location.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

std::string attributes_text(const Hdf5File& file, const std::string& object) {
  const std::vector<std::string> keys = file.attributes(object);
  return keys.empty() ? "" : ", attributes " + abbreviated_list(keys, 8);
}

/// Lists the first datasets and subgroups of a group. `group` is empty for the root.
void list_contents(const Hdf5File& file, const std::string& group, std::vector<std::string>& lines) {
  constexpr std::size_t kDatasets = 6, kGroups = 3, kLines = 20;
  const std::vector<std::string> datasets = file.datasets(group + "/"), groups = file.groups(group + "/");
  lines.push_back(fmt::format("{}/: {} dataset(s), {} group(s){}", group, datasets.size(), groups.size(),
                              attributes_text(file, group + "/")));
  for (std::size_t i = 0; i < std::min(kDatasets, datasets.size()); ++i) {
    const std::string path = group + "/" + datasets[i];
    if (!file.has_dataset(path)) continue;
    const Hdf5Array array = file.dataset(path);
    lines.push_back(fmt::format("{}: {} {}{}{}{}", path, array.storage().type, array.storage().shape.text(),
                                array.members().empty() ? "" : ", members ",
                                abbreviated_list(array.members(), 12), attributes_text(file, path)));
  }
  for (std::size_t i = 0; i < std::min(kGroups, groups.size()) && lines.size() < kLines; ++i)
    list_contents(file, group + "/" + groups[i], lines);
}

bool has_usual_pair(const Hdf5File& file, const std::string& split) {
  const auto place = find_split(file, split);
  const auto is_input = [](const std::string& name) { return is_sample_name(name) && !is_target_name(name); };
  return place && std::ranges::any_of(place->tensors, is_input, &PlacedTensor::name) &&
         std::ranges::any_of(place->tensors, is_target_name, &PlacedTensor::name);
}

}  // namespace

std::string contents_hint(const std::string& path, const char* pattern) try {
  const Hdf5File file = Hdf5File::open(expand_globs({path}).front());
  if (file.attribute("/", "format") || has_usual_pair(file, "/") || has_usual_pair(file, "train")) return {};
  for (const std::string& group : splits_of(file))
    if (file.attribute(group, "pandas_type"))
      return fmt::format(
          "'{}' is a table of pandas: write it with pandas.read_hdf(FILE, '{}').to_csv(OUT, index=False), "
          "and use `lockstep data import table`",
          group, group);
  std::vector<std::string> lines;
  list_contents(file, "", lines);
  return fmt::format(
      "'{}' begins with:\n    {}\n  hint: {}\n  hint: for other "
      "layouts, such as a "
      "file per variable or an array per class in several files, read the data in a model file's dataset(): "
      "see 'Other layouts' in docs/guides/importing-data.md",
      file.path(), fmt::join(lines, "\n    "), is_numpy_file(file.path()) ? kNumpyPattern : pattern);
} catch (const Error&) {  // the caller has a better one
  return {};
}

Error with_contents(const Error& error, const std::vector<std::string>& files, const char* pattern) {
  const std::string contents = contents_hint(files.front(), pattern);
  return contents.empty() ? error
                          : Error(error.fault(), error.what(), error.hint() + "\n  hint: " + contents);
}

}  // namespace lockstep::data
