// How `lockstep train` would read a file.
#include <set>
#include <sstream>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/import/info.h"
#include "data/loader/loader.h"
#include "data/schema/labelled_share.h"
#include "data/schema/split_location.h"

namespace lockstep::data {
std::string describe_reading(const std::string& path) {
  std::ostringstream out;
  std::set<std::string> notes;
  const Options settings = Options::of(loader_settings());
  const auto file = Hdf5File::open(path);
  for (const auto& split : splits_of(file)) {
    if (!holds_samples(file, split)) continue;
    try {
      const auto set = open_samples({path}, split, {.settings = settings});
      out << fmt::format("  {}: {} samples of", split, set->size());
      for (const auto& tensor : set->sample())
        out << fmt::format(" {} {} {}", tensor.name, name_of(tensor.dtype), tensor.shape.text());
      if (box_tensor(*set) >= 0) out << " (bounding boxes)";
      out << (set->classes() > 0 ? fmt::format(", {} classes\n", set->classes()) : "\n");
      notes.insert(set->notes().begin(), set->notes().end());
    } catch (const Error& error) {
      out << fmt::format("  {}: {} ({})\n", split, error.what(), error.hint());
    }
  }
  for (const auto& note : notes) out << "  note: " << note << '\n';
  return out.str().empty() ? "" : "as loaded for training\n" + out.str();
}

}  // namespace lockstep::data
