#include "data/schema/read_targets.h"

#include <algorithm>
#include <iterator>
#include <set>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "core/error.h"
#include "data/elements.h"
#include "data/schema/class_labels.h"
#include "data/schema/converted_rows.h"
#include "data/schema/files/file_survey.h"
#include "data/schema/layout.h"
#include "data/tensor_names.h"
#include "data/text/label_text.h"

namespace lockstep::data {
namespace {

using Names = std::vector<std::string>;

/// Floats are classes when the loss, the name or a stated number of classes says so.
bool are_classes(const StoredTensor& target, const TargetRequest& question) {
  const TensorSpec& spec = target.spec;
  if (question.kind != Targets::any) return question.kind == Targets::classes;
  const bool stated = question.classes > 0 || question.first != 0;
  if (!is_float(spec.dtype) || is_class_name(spec.name) || stated) return true;
  if (looks_one_hot(target)) return true;
  if (!looks_integer(target)) return false;
  throw Error(
      Fault::config,
      fmt::format("{} contains integers stored as floats, which could be class labels or regression targets",
                  target.where),
      "for classification, set data.classes to the number of classes; for regression, set loss.name to mse; "
      "when importing, add --task classes or --task numbers");
}

Names names_of(const StoredTensor& file) {
  Names names;
  for (const auto& [number, name] : file.names) names.push_back(name);
  return names;
}

/// The classes of all files: in sorted order where every file sorts its own, else as they first appear.
Names united(const std::vector<Names>& files) {
  if (std::ranges::count(files, files.front()) == std::ssize(files))
    return files.front();  // two classes may have one name, as two of ImageNet's have
  Names all;
  bool sorted = true;
  for (const Names& own : files) {
    sorted = sorted && std::ranges::is_sorted(own);
    std::ranges::copy_if(own, std::back_inserter(all),
                         [&](const std::string& name) { return std::ranges::find(all, name) == all.end(); });
  }
  if (sorted) std::ranges::sort(all);
  return all;
}

Names united(std::span<StoredTensor* const> files) {
  std::vector<Names> all;
  for (const StoredTensor* file : files) all.push_back(names_of(*file));
  return all.empty() ? Names() : united(all);
}

/// The classes of an HDF5 file are never merged, because existing runs depend on their numbers.
void note_alike_classes(const Names& classes, StoredTensor& target) {
  LabelSpellings spellings;
  for (const std::string& name : classes) spellings.add(name);
  if (const std::string alike = spellings.difference(); !alike.empty())
    target.notes.push_back(alike + ", but are separate classes: if that is a mistake, correct the labels");
}

/// Which class each number of a file is; empty when the numbers are the classes.
std::map<std::int64_t, std::int64_t> numbers_by_name(const StoredTensor& file, const Names& classes) {
  std::map<std::int64_t, std::int64_t> numbers;
  bool same = true;
  const bool identical = names_of(file) == classes;
  std::int64_t place = 0;
  for (const auto& [number, name] : file.names) {
    const std::int64_t found = identical ? place++ : static_cast<std::int64_t>(find_class(classes, name));
    numbers[number] = found == std::ssize(classes) ? kNoClass : found;
    same = same && numbers[number] == number;
  }
  if (same) numbers.clear();
  return numbers;
}

/// Shape and code of labels: one a sample, or one a pixel of the input.
LabelEncoding form_of(const Shape& stored, const TargetRequest& question) {
  LabelEncoding form{.shape = stored,
                     .first = question.first,
                     .ignored = question.ignored,
                     .ignored_as = ignored_class(question.first, question.ignored)};
  std::vector<std::int64_t> wide;
  std::ranges::copy_if(stored.extents(), std::back_inserter(wide),
                       [](std::int64_t each) { return each != 1; });
  const Shape plane = spatial_shape(question.input, question.spatial_axes);
  const bool has_channels = stored.rank() == plane.rank() + 1 && plane.count() > 1;
  const auto& extents = stored.extents();
  if (stored == plane && plane.count() > 1) return form;
  if (has_channels && std::equal(extents.begin() + 1, extents.end(), plane.extents().begin())) {
    form.shape = plane;
    form.one_hot = stored[0] > 1 ? stored[0] : 0;
    form.stride = plane.count();
  } else if (has_channels && std::equal(extents.begin(), extents.end() - 1, plane.extents().begin())) {
    form.shape = plane;
    form.one_hot = extents.back() > 1 ? extents.back() : 0;
  } else if (wide.size() < 2) {
    form.shape = Shape{};
    form.one_hot = wide.empty() ? 0 : wide.front();
  }
  return form;
}

/// Files whose classes differ can be matched by name only when each names every class once.
void check_matchable(std::span<StoredTensor* const> files) {
  for (const StoredTensor* file : files) {
    const Names names = names_of(*file);
    if (!names.empty() && std::set(names.begin(), names.end()).size() == names.size()) continue;
    throw Error(Fault::data,
                fmt::format("class names differ between files, and those of {} {}", file->where,
                            names.empty() ? "are missing" : "contain duplicates"),
                "give every file the attribute class_names, with one name per line in label order");
  }
}

/// The form of each file's labels, for the same classes in all.
std::vector<LabelEncoding> forms_of(std::span<StoredTensor* const> files, const TargetRequest& question,
                                    const Names& names) {
  std::vector<LabelEncoding> forms;
  for (StoredTensor* file : files) {
    if (file->matlab) order_axes(*file, "auto");
    forms.push_back(form_of(file->spec.shape, question));
    forms.back().numbers = numbers_by_name(*file, names);
    if (forms.back().one_hot > 0) forms.back().first = 0;
  }
  return forms;
}

/// Makes white the class 1 of black-and-white masks. Returns whether it did.
bool map_white(std::span<StoredTensor* const> files, const TargetRequest& question,
               std::vector<LabelEncoding>& forms, TargetInfo& answer) {
  const std::int64_t classes = question.trained_classes > 0 ? question.trained_classes : question.classes;
  const LabelEncoding& form = forms.front();
  if (form.shape.rank() == 0 || form.one_hot > 0 || form.first != 0 || (classes != 0 && classes != 2))
    return false;
  const std::int64_t white = question.white ? *question.white : mask_foreground_value(files);
  if (white == 0 || files.front()->names.contains(white)) return false;
  const std::string found =
      fmt::format("the masks '{}' contain only 0 and {}", files.front()->spec.name, white);
  if (white == question.ignored) {
    answer.note = found + ", which is ignored: only one class is left";
    if (classes > 0) return false;
    throw Error(Fault::config, answer.note,
                "remove data.ignore_label to train background and object as two classes");
  }
  for (LabelEncoding& each : forms) {
    const auto class_of = [&](std::int64_t label) {
      return each.numbers.contains(label) ? each.numbers.at(label) : label;
    };
    each.numbers = {{0, class_of(0)}, {white, class_of(1)}};
  }
  answer.white = white;
  answer.note = found + ": they are read as classes 0 and 1";
  return true;
}

void read_all_as_numbers(std::span<StoredTensor* const> files) {
  for (StoredTensor* file : files) {
    if (!file->names.empty())
      throw Error(Fault::config, fmt::format("{} contains class names, not regression targets", file->where),
                  "set loss.name to softmax_cross_entropy for classification");
    if (!is_float(file->spec.dtype)) convert_rows(*file, Dtype::f32);
  }
}

}  // namespace

std::vector<std::string> classes_of_hosts(std::span<StoredTensor* const> files, const Hosts& hosts) {
  std::vector<Names> all;
  for (const std::string& packed : hosts.gather(pack_records(united(files))))
    all.push_back(unpack_records(packed));
  if (all[hosts.own] != united(all)) check_matchable(files);
  return united(all);
}

TargetInfo read_targets(std::span<StoredTensor* const> files, const TargetRequest& question) {
  if (question.kind == Targets::numbers) read_all_as_numbers(files);
  if (question.kind == Targets::numbers || !are_classes(*files.front(), question)) return {};
  TargetInfo answer{.classes = true, .names = question.names.empty() ? united(files) : question.names};
  if (question.names.empty()) note_alike_classes(answer.names, *files.front());
  auto forms = forms_of(files, question, answer.names);
  const bool renumbered =
      std::ranges::any_of(forms, [](const LabelEncoding& form) { return !form.numbers.empty(); });
  const bool binary = map_white(files, question, forms, answer);
  const bool one_hot = forms.front().one_hot > 0, shifted = forms.front().first != 0;
  const bool unlike = std::ranges::any_of(files, [&](const StoredTensor* file) {
    return is_float(file->spec.dtype) || file->spec.dtype != files.front()->spec.dtype;
  });
  for (std::size_t i = 0; i < files.size(); ++i) {
    if (renumbered || binary || one_hot || shifted || unlike || question.always_i32)
      read_as_classes(*files[i], forms[i]);
    files[i]->spec.shape = forms[i].shape;
  }
  if (renumbered && question.names.empty()) {
    if (files.size() > 1) check_matchable(files);
    answer.note = fmt::format("labels are matched by class names: {}", fmt::join(answer.names, ", "));
  }
  answer.count = binary ? 2 : forms.front().one_hot;
  answer.first = forms.front().first;
  if (renumbered || question.classes == 0)
    answer.count = std::max(answer.count, static_cast<std::int64_t>(answer.names.size()));
  return answer;
}

}  // namespace lockstep::data
