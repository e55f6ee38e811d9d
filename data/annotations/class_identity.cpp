#include "data/annotations/class_identity.h"

#include <algorithm>
#include <cctype>
#include <map>
#include <set>
#include <utility>

#include <spdlog/fmt/fmt.h>

#include "core/excerpt.h"
#include "data/numbers.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

std::string without_punctuation(std::string name) {
  // Signs and decimal points tell classes apart: "A+" and "A-", "1.5" and "15".
  const bool has_digit = std::ranges::any_of(name, [](unsigned char c) { return std::isdigit(c) != 0; });
  std::erase_if(name, [&](char c) { return c == ' ' || c == '_' || (!has_digit && (c == '.' || c == ',')); });
  return name;
}

class ClassIdentity {
 public:
  ClassIdentity(FoundAnnotations& found, std::vector<std::string>& given) : found_(found), given_(given) {}

  std::vector<std::string> identify(bool keeps_case) {
    if (found_.format == kCocoFormat) share_names_between_files();
    apply_given_names();
    merge_invisible_differences();
    if (found_.format != kYoloFormat && !keeps_case) merge_letter_cases();
    if (found_.format == kCocoFormat) separate_namesakes();
    note_similar_names();
    return std::move(notes_);
  }

 private:
  /// Calls visit(category, number of its boxes) for the categories of all files.
  template <class Visit>
  void each_category(const Visit& visit) {
    for (Annotations& set : found_.sets) {
      std::vector<std::int64_t> boxes(set.categories.size());
      for (const AnnotatedImage& image : set.images)
        for (const AnnotatedBox& box : image.boxes) ++boxes[static_cast<std::size_t>(box.category)];
      for (std::size_t i = 0; i < boxes.size(); ++i) visit(set.categories[i], boxes[i]);
    }
  }

  /// A COCO file may omit "categories", and rely on those of another split.
  void share_names_between_files() {
    std::map<std::string, std::string> name_of_id;
    each_category([&](const Category& each, std::int64_t /*boxes*/) {
      if (!each.name.empty()) name_of_id.try_emplace(each.id, each.name);
    });
    each_category([&](Category& each, std::int64_t /*boxes*/) {
      if (each.name.empty()) each.name = name_of_id[each.id];
    });
  }

  void apply_given_names() {
    each_category([&](Category& category, std::int64_t /*boxes*/) {
      const double index = annotation_number(category.id).value_or(-1);
      const bool renamed = (category.name.empty() || found_.format == kYoloFormat) &&
                           std::ranges::find(given_, category.id) == given_.end();
      if (renamed && index >= 0 && index < static_cast<double>(given_.size()))
        category.name = given_[static_cast<std::size_t>(index)];
      if (category.name.empty()) category.name = category.id;
    });
  }

  void merge_invisible_differences() {
    LabelSpellings spellings;
    for (const std::string& name : given_) spellings.add(name);
    each_category([&](const Category& each, std::int64_t /*boxes*/) { spellings.add(each.name); });
    if (const std::string text = spellings.difference(); !text.empty())
      notes_.push_back(text + "; they are one class");
    for (std::string& name : given_) name = spellings.preferred(name);
    each_category(
        [&](Category& each, std::int64_t /*boxes*/) { each.name = spellings.preferred(each.name); });
  }

  /// In lower case, the names that --class-names or a COCO file lists in two spellings.
  [[nodiscard]] std::set<std::string> case_sensitive_names() const {
    std::vector<std::set<std::string>> lists{{given_.begin(), given_.end()}};
    for (const Annotations& set : found_.sets) {
      lists.emplace_back();
      for (const Category& category : set.categories)
        if (found_.format == kCocoFormat && given_.empty()) lists.back().insert(category.name);
    }
    std::set<std::string> sensitive;
    for (const std::set<std::string>& names : lists) {
      std::set<std::string> seen;
      for (const std::string& name : names)
        if (!seen.insert(caseless_form(name)).second) sensitive.insert(caseless_form(name));
    }
    return sensitive;
  }

  /// The usual readers of Pascal VOC ignore case. The spelling of --class-names or of most boxes is kept.
  void merge_letter_cases() {
    std::map<std::string, std::map<std::string, std::int64_t>> spellings;  // with their boxes, by lower case
    each_category([&](const Category& each, std::int64_t boxes) {
      spellings[caseless_form(each.name)][each.name] += boxes;
    });
    for (const std::string& name : given_) spellings[caseless_form(name)][name] += kMostAnnotations;
    const std::set<std::string> sensitive = case_sensitive_names();
    std::set<std::string> merged;
    each_category([&](Category& category, std::int64_t /*boxes*/) {
      const std::string lower = caseless_form(category.name);
      if (sensitive.contains(lower)) return;
      const auto rank = [](const auto& each) { return std::pair(each.second, each.first); };
      const std::string& best = std::ranges::max_element(spellings[lower], {}, rank)->first;
      if (best != category.name)
        merged.insert(fmt::format("'{}' as '{}'", excerpt(category.name), excerpt(best)));
      category.name = best;
    });
    if (!merged.empty())
      notes_.push_back(fmt::format(
          "class names that differ only in case are one class: read {}; to keep them apart, list both in "
          "--class-names",
          abbreviated_list({merged.begin(), merged.end()})));
  }

  /// Two ids of one COCO file are two classes, even under one name: a crane is a bird or a machine.
  void separate_namesakes() {
    std::set<std::pair<std::string, std::string>> used;  // names and ids that have boxes in some file
    each_category([&](const Category& each, std::int64_t boxes) {
      if (boxes > 0) used.emplace(each.name, each.id);
    });
    std::set<std::string> shared;
    for (const Annotations& set : found_.sets) {
      std::set<std::string> seen;
      for (const Category& each : set.categories)
        if (used.contains({each.name, each.id}) && !seen.insert(each.name).second) shared.insert(each.name);
    }
    std::erase_if(shared, [&](const std::string& name) { return std::ranges::count(given_, name) > 0; });
    each_category([&](Category& each, std::int64_t /*boxes*/) {
      if (shared.contains(each.name)) each.name = fmt::format("{} ({})", each.name, each.id);
    });
    if (!shared.empty())
      notes_.push_back(
          fmt::format("categories with one name but different ids stay separate classes, named with their "
                      "ids: {}; to merge them, list each name once in --class-names",
                      abbreviated_list({shared.begin(), shared.end()})));
  }

  void note_similar_names() {
    std::map<std::string, std::string> first_spelling;
    std::set<std::string> similar;
    each_category([&](const Category& each, std::int64_t /*boxes*/) {
      const std::string key = without_punctuation(to_lower_ascii(each.name));
      const std::string& first = first_spelling.try_emplace(key, each.name).first->second;
      if (first != each.name)
        similar.insert(fmt::format("'{}' and '{}'", excerpt(first), excerpt(each.name)));
    });
    if (!similar.empty())
      notes_.push_back("these class names differ only in case or punctuation, but stay separate classes: " +
                       abbreviated_list({similar.begin(), similar.end()}));
  }

  FoundAnnotations& found_;
  std::vector<std::string>& given_;
  std::vector<std::string> notes_;
};

}  // namespace

std::vector<std::string> identify_classes(FoundAnnotations& found, std::vector<std::string>& given,
                                          bool keeps_case) {
  return ClassIdentity(found, given).identify(keeps_case);
}

}  // namespace lockstep::data
