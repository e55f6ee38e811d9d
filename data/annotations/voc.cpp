// Pascal VOC: an XML file per image, with <object> elements that have a <name> and a <bndbox>. The <part>s of
// an object, such as a person's hands, are not objects.
#include <filesystem>
#include <map>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/config/boolean.h"
#include "data/annotations/readers.h"
#include "data/annotations/xml_elements.h"
#include "data/io/text_file.h"
#include "data/numbers.h"

namespace lockstep::data {
namespace {

/// Other XML files, such as the metadata of satellite images and CVAT's <annotations>, may be of any size.
bool starts_like_voc(const std::string& path) {
  constexpr std::size_t kProlog = 4096;
  std::string start;
  (void)TextFile(path, "auto").read(start);
  start = to_lower_ascii(start.substr(0, kProlog));
  return start.find("<annotation>") != std::string::npos || start.find("<annotation ") != std::string::npos;
}

class VocReader {
 public:
  explicit VocReader(const ImageIndex& index) : index_(index) {}

  void add_file(const std::string& path) {
    constexpr std::string_view kObject = "/annotation/object";
    AnnotatedImage image{.name = std::filesystem::path(without_compression_suffix(path)).stem().string()};
    Fields own, object;
    read_xml_elements(read_annotation_text(path), path,
                      [&](const std::string& element, const std::string& text) {
                        if (element == kObject) {
                          add_object(image, std::exchange(object, {}), path);
                        } else if (element.starts_with(kObject)) {
                          object[element.substr(kObject.size())] = single_spaced(text);
                        } else {
                          own[element] = single_spaced(text);
                        }
                      });
    if (!own.contains("/annotation")) return;
    image.stated = stated_size(annotation_number(own["/annotation/size/height"]),
                               annotation_number(own["/annotation/size/width"]));
    // Renaming a pair of files leaves <filename> out of date, so it is only the fallback.
    const std::string& stated = own["/annotation/filename"];
    const bool agrees = without_image_extension(stated) == image.name;
    image.image = index_.find(agrees ? stated : image.name, path);
    if (image.image && !agrees && !stated.empty()) ++renamed_;
    if (image.image) return set_.images.push_back(std::move(image));
    image.image = index_.find(stated, path);
    fallbacks_.push_back(std::move(image));
  }

  std::vector<Annotations> finish() {
    // They come last, because the first annotation of an image counts.
    for (AnnotatedImage& image : fallbacks_) set_.images.push_back(std::move(image));
    if (set_.categories.empty()) return {};
    if (renamed_ > 0)
      set_.notes.push_back(fmt::format(
          "{} XML file(s) state another <filename>; they are matched to the image of their own name",
          renamed_));
    if (!incomplete_.empty())
      set_.notes.push_back(fmt::format("dropped {} object(s) without a name or a valid <bndbox>: {}",
                                       incomplete_.size(), abbreviated_list(incomplete_, 3)));
    return {std::move(set_)};
  }

 private:
  using Fields = std::map<std::string, std::string>;

  void add_object(AnnotatedImage& image, Fields object, const std::string& path) {
    const auto at = [&](const std::string& corner) { return annotation_number(object["/bndbox/" + corner]); };
    const auto xmin = at("xmin"), ymin = at("ymin"), xmax = at("xmax"), ymax = at("ymax");
    if (!xmin || !ymin || !xmax || !ymax || object["/name"].empty()) return incomplete_.push_back(path);
    const std::string& flag = object["/difficult"];
    const bool difficult = flag == "1" || parse_boolean(flag).value_or(false);
    set_.add_box(image, {*xmin, *ymin, *xmax, *ymax, set_.category(object["/name"]), false, difficult}, path);
  }

  const ImageIndex& index_;
  Annotations set_;
  std::vector<AnnotatedImage> fallbacks_;
  std::vector<std::string> incomplete_;
  std::int64_t renamed_ = 0;
};

}  // namespace

std::vector<Annotations> read_voc(const AnnotationSearch& search) {
  VocReader reader(search.images);
  for (const std::string& path : search.files)
    if (annotation_extension(path) == ".xml" && starts_like_voc(path)) reader.add_file(path);
  return reader.finish();
}

}  // namespace lockstep::data
