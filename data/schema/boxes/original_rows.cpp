#include "data/schema/boxes/original_rows.h"

#include <spdlog/fmt/fmt.h>

namespace lockstep::data {

Error malformed_originals(const std::string& where) {
  return {Fault::data, fmt::format("the original annotations in {} do not fit the dataset", where),
          "import the images again"};
}

std::vector<LabelledBox>& list_of_mark(IgnoredBoxes& ignored, float mark) {
  return mark == kDifficultMark ? ignored.difficult : ignored.crowds;
}

std::vector<IgnoredBoxes> read_ignored_boxes(const Dataset& set) {
  const std::string group = set.fact(kOriginalGroup), path = group + "/" + kIgnoredBoxes;
  std::vector<IgnoredBoxes> all;
  if (!group.starts_with('/')) return all;
  for (const FileRange& range : set.files()) {
    const Hdf5File file = Hdf5File::open(range.path);
    if (!file.has_group(group) || !file.has_dataset(path)) continue;
    all.resize(static_cast<std::size_t>(set.size()));
    each_marked_box(file.dataset(path), range.count, set.classes(),
                    [&](std::int64_t sample, const LabelledBox& box, float mark) {
                      list_of_mark(all[static_cast<std::size_t>(range.first + sample)], mark).push_back(box);
                    });
  }
  return all;
}

}  // namespace lockstep::data
