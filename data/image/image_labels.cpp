#include "data/image/image_labels.h"

#include <unordered_set>
#include <vector>

#include <spdlog/fmt/fmt.h>

#include "core/error.h"
#include "core/excerpt.h"
#include "data/image/image_tree.h"
#include "data/io/utf8.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

/// How a list and a folder name the same image alike.
std::string key_of(std::string path) {
  if (path.starts_with(kUtf8Mark)) path.erase(0, kUtf8Mark.size());  // lists that were concatenated
  for (char& c : path) c = c == '\\' ? '/' : c;
  if (path.starts_with("./")) path.erase(0, 2);
  return without_image_extension(path);
}

}  // namespace

ImageLabels::ImageLabels(const std::string& source, const LabelColumns& columns,
                         const std::vector<std::string>& images)
    : source_(source) {
  if (source == "names") return;
  std::unordered_set<std::string> keys;
  for (const std::string& image : images) {
    const std::string key = "/" + key_of(image);
    for (std::size_t slash = 0; slash != std::string::npos; slash = key.find('/', slash + 1))
      keys.insert(key.substr(slash + 1));
  }
  const LabelList list =
      read_label_list(source, columns, [&](const std::string& cell) { return keys.contains(key_of(cell)); });
  for (const LabelList::Entry& entry : list.entries) add(entry);
  note_ = list.note;
}

void ImageLabels::add(const LabelList::Entry& entry) {
  const auto [known, is_new] = lines_.try_emplace(key_of(entry.file), Line{entry.label, entry.line, {}});
  if (is_new || visible_form(known->second.label) == visible_form(entry.label)) return;
  throw Error(Fault::data,
              fmt::format("'{}' assigns '{}' to two classes, '{}' in line {} and '{}' in line {}", source_,
                          excerpt(entry.file), excerpt(known->second.label), known->second.number,
                          excerpt(entry.label), entry.line),
              "remove one of the lines; an image must have exactly one class");
}

std::string ImageLabels::class_of(const std::string& path) {
  if (source_ == "names") return class_in_name(std::string_view(path).substr(path.rfind('/') + 1));
  std::string key = key_of(path);
  auto found = lines_.find(key);
  while (found == lines_.end() && key.find('/') != std::string::npos) {
    key.erase(0, key.find('/') + 1);
    found = lines_.find(key);
  }
  if (found == lines_.end()) return {};
  Line& line = found->second;
  if (!line.image.empty() && line.image != path) {
    throw Error(
        Fault::data,
        fmt::format("line {} of '{}' matches both '{}' and '{}'", line.number, source_, line.image, path),
        "add the directory to the file name in that line, or remove one of the images");
  }
  line.image = path;
  return line.label;
}

std::string class_in_name(std::string_view file) {
  const std::string name = without_image_extension(std::string(file));
  const std::size_t number = name.find_last_not_of("0123456789()");
  const std::size_t end = number == std::string::npos ? number : name.find_last_not_of(" ._-(", number);
  return end == std::string::npos || number + 1 == name.size() ? "" : name.substr(0, end + 1);
}

}  // namespace lockstep::data
