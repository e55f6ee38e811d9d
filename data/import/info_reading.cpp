// How `lockstep train` would read a file.
#include <set>
#include <sstream>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "data/import/info.h"
#include "data/loader/loader.h"
#include "data/loader/read_summary.h"
#include "data/schema/boxes/labelled_share.h"
#include "data/schema/files/contents_hint.h"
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
      for (const auto& tensor : set->sample()) out << ' ' << tensor.text();
      if (box_tensor(*set) >= 0) out << " (bounding boxes)";
      out << (set->classes() > 0 ? fmt::format(", {} classes\n", set->classes()) : "\n");
      notes.insert(set->notes().begin(), set->notes().end());
    } catch (const Error& error) {
      out << fmt::format("  {}: {} ({})\n", split, error.what(), error.hint());
    }
  }
  for (const auto& note : notes) out << "  note: " << note << '\n';
  const std::string hint = contents_hint(path);
  return (out.str().empty() ? "" : "as loaded for training\n" + out.str()) +
         (hint.empty() ? "" : "hint: " + hint + "\n");
}

std::string describe_import(const Written& written) {
  const Options settings = Options::of(loader_settings());
  std::string text;
  try {
    const std::vector<std::string> first{written.files.front()}, last{written.files.back()};
    const auto trained =
        open_samples(first, written.splits.front().first, {.settings = settings, .check_labels = false});
    const auto other =
        written.splits.size() < 2
            ? nullptr
            : open_samples(last, written.splits.back().first,
                           {.settings = settings, .trained = trained.get(), .check_labels = false});
    const ReadSummary summary = summarise_reading(
        *trained, settings, {.evaluated = other.get(), .origins = written.origins, .width = 13});
    for (const std::string& line : summary.lines) text += line + "\n";
    for (const std::string& warning : summary.warnings) text += "warning: " + warning + "\n";
  } catch (const Error&) {  // training needs settings for it, as for a single field
    for (const auto& [name, origin] : written.origins) text += fmt::format("{:<12} {}\n", name, origin);
  }
  return text;
}

}  // namespace lockstep::data
