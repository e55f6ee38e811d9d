#include "data/schema/files/import_hint.h"

#include <algorithm>
#include <cctype>
#include <filesystem>
#include <optional>
#include <utility>

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include "data/elements.h"
#include "data/split_names.h"
#include "data/tensor_names.h"

namespace lockstep::data {
namespace {

using NameList = std::vector<std::string>;

/// Quotes a word for the shell, or an item of a list for YAML, unless it is plain.
std::string quoted_word(const std::string& word, bool for_yaml) {
  const auto is_plain = [&](unsigned char c) {
    return std::isalnum(c) != 0 ||
           std::string_view(for_yaml ? "_-./=*@+" : "_-./").find(static_cast<char>(c)) !=
               std::string_view::npos;
  };
  if (std::ranges::all_of(word, is_plain)) return word;
  const char quote = for_yaml ? '"' : '\'';
  std::string text(1, quote);
  for (const char c : word) {
    if (for_yaml && (c == '"' || c == '\\')) text += '\\';
    text += !for_yaml && c == quote ? std::string(R"('\'')") : std::string(1, c);
  }
  return text + quote;
}

std::string list_word(NameList items) {
  for (std::string& item : items) item = quoted_word(item, true);
  return quoted_word(fmt::format("[{}]", fmt::join(items, ", ")), false);
}

std::string name_among(const NameList& names, const std::string& given, std::span<const char* const> usual) {
  int found = find_named(names, given, usual);
  if (found < 0) found = find_named(names, "", usual);
  return found < 0 ? "" : names[static_cast<std::size_t>(found)];
}

/// As when MATLAB stores arrays with one row per sample.
bool agree_in_last_axis(const Shape& inputs, const Shape& targets) {
  return inputs.rank() > 1 && targets.rank() > 0 && inputs[0] != targets[0] &&
         inputs.extents().back() == targets.extents().back();
}

class HintFinder {
 public:
  HintFinder(const NameList& files, WantedTensors wanted)
      : files_(files),
        wanted_(std::move(wanted)),
        file_(Hdf5File::open(expand_globs({files.front()}).front())) {}

  ImportHint find() {
    constexpr int kDeepestHinted = 4;
    for (int depth = 0; depth < kDeepestHinted; ++depth) {
      if (file_.attribute(here(), "pandas_type")) return for_pandas();
      NameList groups = file_.groups(here()), datasets = file_.datasets(here());
      std::erase_if(groups, [](const std::string& name) { return name.starts_with('#'); });
      std::erase_if(datasets,
                    [&](const std::string& name) { return !file_.has_dataset(group_ + "/" + name); });
      const std::string usual = input_among(datasets);
      for (const std::string& name : datasets)
        if ((usual.empty() || name == usual) && !array(name).members().empty())
          return for_table(name, datasets);
      if (groups.empty() || !usual.empty() || (!siblings_.empty() && !datasets.empty()))
        return for_datasets(datasets);
      const std::string inputs = input_among(groups), targets = target_among(groups);
      if (!inputs.empty() && !targets.empty())
        if (ImportHint hint = for_two_groups(inputs, targets); !hint.text.empty()) return hint;
      enter(inputs.empty() ? groups : NameList{inputs});
    }
    return {};
  }

 private:
  [[nodiscard]] std::string input_among(const NameList& names) const {
    return name_among(names, wanted_.input, input_names());
  }
  [[nodiscard]] std::string target_among(const NameList& names) const {
    return name_among(names, wanted_.target, target_names());
  }
  [[nodiscard]] std::string here() const { return group_.empty() ? "/" : group_; }
  [[nodiscard]] Hdf5Array array(const std::string& name) const { return file_.dataset(group_ + "/" + name); }
  [[nodiscard]] Shape shape(const std::string& name) const { return array(name).storage().shape; }
  [[nodiscard]] std::string output(const char* ending) const {
    return quoted_word(std::filesystem::path(file_.path()).stem().string() + ending, false);
  }

  /// Descends into a typical group: a group of metadata is rarely the one in the middle.
  void enter(const NameList& groups) {
    const auto train = std::ranges::find(groups, SplitKind::train, split_kind);
    const bool are_splits =
        train != groups.end() && std::ranges::count(groups, SplitKind::none, split_kind) < 2;
    const std::string& name = are_splits ? *train : groups[groups.size() / 2];
    group_ += "/" + name;
    // Below a wildcard, the only group may have another name in each match.
    pattern_ += groups.size() > 1 || (!siblings_.empty() && !is_sample_name(name)) ? "/*" : "/" + name;
    if (groups.size() > 1 && !are_splits) siblings_.push_back(groups.size());
  }

  [[nodiscard]] ImportHint command(const NameList& tensors, std::optional<int> sample_axes,
                                   const std::string& condition, bool is_certain) const {
    return {fmt::format("{}, run: lockstep data import hdf5 --input {} --output {} --tensors {}{}", condition,
                        files_.size() > 1 ? list_word(files_) : quoted_word(files_.front(), false),
                        output("-samples.h5"), list_word(tensors),
                        sample_axes ? fmt::format(" --sample-axes {}", *sample_axes) : ""),
            is_certain};
  }

  [[nodiscard]] ImportHint gather(const std::string& input, const std::string& target, const Shape& shape,
                                  int sample_axes, bool is_certain) const {
    NameList tensors{"input=" + input};
    if (!target.empty()) tensors.push_back(target);
    const std::string each = sample_axes == 0 ? "is one sample" : fmt::format("has {} samples", shape[0]);
    return command(
        tensors, sample_axes,
        fmt::format("if each match of {}, such as one of shape {}, {}{}", input, shape.text(), each,
                    target == "label=*" ? ", and its name is the class"
                    : target.empty()    ? " (add a target to --tensors if there is one)"
                                        : ""),
        is_certain);
  }

  [[nodiscard]] ImportHint for_pandas() const {
    const std::string script =
        "import pandas, sys; pandas.read_hdf(sys.argv[1], sys.argv[2]).to_csv(sys.argv[3], index=False)";
    return {fmt::format("this is a table of pandas; convert it for `lockstep data import table`: python3 -c "
                        "'{}' {} {} {}",
                        script, quoted_word(file_.path(), false), quoted_word(here(), false), output(".csv")),
            true};
  }

  /// "label=/*/class", or "target=..." for real numbers under another name.
  [[nodiscard]] static std::string target_of(const std::string& name, const std::string& source,
                                             bool is_real) {
    const bool is_class = is_class_name(name) || !is_real;
    return (is_class ? "label=" : "target=") + source;
  }

  [[nodiscard]] ImportHint for_table(const std::string& table, const NameList& datasets) const {
    NameList members = array(table).members();
    const auto dtype = [&](const std::string& path) { return array(path).storage().dtype; };
    std::string name = target_among(members), target = table + "/" + name;
    if (name.empty()) target = name = target_among(datasets);
    const bool is_complex = members == NameList{"r", "i"} || members == NameList{"real", "imag"};
    if (name.empty() && !is_complex) target = table + "/" + (name = members.back());
    std::erase_if(members, [&](const std::string& each) {
      return table + "/" + each == target || !dtype(table + "/" + each);
    });
    const std::string usual = input_among(members);
    if (!usual.empty() && shape(table + "/" + usual).rank() > shape(table).rank()) members = {usual};
    if (members.empty()) return {};
    for (std::string& member : members) member = fmt::format("{}/{}/{}", pattern_, table, member);
    NameList tensors{fmt::format("input={}", fmt::join(members, "+"))};
    if (!name.empty())
      tensors.push_back(target_of(name, pattern_ + "/" + target, dtype(target) && is_float(*dtype(target))));
    const auto may_be_input = [&](const std::string& each) {
      return each != target && dtype(each) && shape(each).rank() > 1;
    };
    ImportHint hint = command(
        tensors, std::min(1, shape(table).rank()),
        name.empty() ? fmt::format("to read the complex numbers '{}' (add a target to --tensors)", table)
                     : fmt::format("to predict '{}' from the members of '{}'", name, table),
        table == input_among(datasets) || std::ranges::none_of(datasets, may_be_input));
    if (!name.empty() && agree_in_last_axis(shape(table), shape(target)) && target == name)
      hint.text += " --samples-last";
    return hint;
  }

  /// Returns the mapping for a target in an attribute of `object`, which `pattern` matches; empty if there is
  /// none.
  [[nodiscard]] std::string target_attribute(const std::string& object, const std::string& pattern) const {
    const std::string key = target_among(file_.attributes(object));
    if (key.empty()) return {};
    return target_of(key, pattern + "@" + key,
                     file_.attribute_shown(object, key).find('.') != std::string::npos);
  }

  [[nodiscard]] ImportHint for_two_groups(const std::string& inputs, const std::string& targets) const {
    const NameList names = file_.datasets(group_ + "/" + inputs);
    if (names.empty()) return {};
    const std::string own = inputs + "/" + names.front(), other = targets + "/" + names.front();
    if (!file_.has_dataset(group_ + "/" + other)) return {};
    return pair_hint(own, other, targets, pattern_ + "/" + inputs + "/*", pattern_ + "/" + targets + "/*");
  }

  [[nodiscard]] ImportHint pair_hint(const std::string& input, const std::string& target,
                                     const std::string& name, const std::string& inputs,
                                     const std::string& targets) const {
    const Hdf5Storage stored = array(target).storage();
    const Shape all = shape(input);
    const bool are_tables =
        all.rank() == 2 && stored.shape.rank() == 2 && stored.shape != all;  // not an image and its mask
    const bool has_rows = all.rank() > 1 && stored.shape.rank() > 0 && stored.shape[0] == all[0] &&
                          (stored.shape.rank() == 1 || all.rank() > 3 || are_tables);
    const bool may_be_splits = has_rows && siblings_.size() == 1 && siblings_[0] <= 3;
    return gather(inputs, target_of(name, targets, stored.dtype && is_float(*stored.dtype)), all,
                  has_rows ? 1 : 0, !may_be_splits);
  }

  [[nodiscard]] ImportHint for_samples_last(const NameList& datasets) const {
    std::string input = input_among(datasets), target = target_among(datasets);
    const auto is_matlab = [&](const std::string& name) {
      return file_.attribute(group_ + "/" + name, "MATLAB_class").has_value();
    };
    // Names do not help here: DeepSEA's target is 'traindata'. Arrays of one rank may instead be two classes.
    if (datasets.size() == 2 && (input.empty() || target.empty()) &&
        (is_matlab(datasets[0]) || shape(datasets[0]).rank() != shape(datasets[1]).rank())) {
      const bool is_first = shape(datasets[0]).count() > shape(datasets[1]).count();
      input = datasets[is_first ? 0 : 1];
      target = datasets[is_first ? 1 : 0];
    }
    if (input.empty() || target.empty() || !siblings_.empty() || files_.size() > 1) return {};
    const Shape inputs = shape(input), targets = shape(target);
    if (!agree_in_last_axis(inputs, targets)) return {};
    const std::int64_t samples = inputs.extents().back();
    const bool is_class =
        targets.count() == samples && !is_float(array(target).storage().dtype.value_or(Dtype::i32));
    ImportHint hint =
        command({"input=" + group_ + "/" + input, target_of(target, group_ + "/" + target, !is_class)}, {},
                fmt::format("if the last axis of '{}' and '{}' has the {} samples", input, target, samples),
                is_matlab(input));
    hint.text += " --samples-last";
    return hint;
  }

  [[nodiscard]] ImportHint for_datasets(NameList datasets) const {
    if (ImportHint hint = for_samples_last(datasets); !hint.text.empty()) return hint;
    const std::string target = target_among(datasets);
    std::erase_if(datasets, [&](const std::string& name) {
      return name == target || !array(name).storage().dtype || shape(name).rank() == 0;
    });
    if (datasets.empty()) return {};
    std::string input = input_among(datasets);
    const auto row = [&](const std::string& name) {
      const Shape whole = shape(name);
      return std::vector(whole.extents().begin() + 1, whole.extents().end());
    };
    const bool are_alike = input.empty() && target.empty() && datasets.size() > 1 &&
                           row(datasets.front()) == row(datasets.back());
    if (are_alike) {
      const std::string first = group_ + "/" + datasets.front(),
                        attribute = target_attribute(first, pattern_ + "/*");
      const std::string shared = attribute.empty() ? target_attribute(here(), pattern_) : attribute;
      const bool is_class = shared.empty() && siblings_.empty();
      const bool has_rows = is_class || shape(datasets.front()) != shape(datasets.back());
      return gather(pattern_ + "/*", shared.empty() ? "label=*" : shared, shape(datasets.front()),
                    has_rows ? 1 : 0, !is_class);
    }
    if (siblings_.empty()) return {};
    if (input.empty())
      input = *std::ranges::max_element(datasets, {},
                                        [&](const std::string& name) { return shape(name).count(); });
    const std::string inputs = pattern_ + "/" + input;
    if (!target.empty()) return pair_hint(input, target, target, inputs, pattern_ + "/" + target);
    std::string mapping = target_attribute(group_ + "/" + input, inputs);
    if (mapping.empty()) mapping = target_attribute(here(), pattern_);
    constexpr std::size_t kMostClasses = 16;  // beyond that, groups are more often samples
    const bool are_classes = siblings_.size() == 1 && siblings_[0] <= kMostClasses;
    if (mapping.empty() && (are_classes || siblings_.size() > 1)) mapping = "label=*";
    const bool has_rows = shape(input).rank() > 3 || (are_classes && shape(input).rank() > 1);
    return gather(inputs, mapping, shape(input), has_rows ? 1 : 0, !are_classes);
  }

  NameList files_;
  WantedTensors wanted_;
  Hdf5File file_;
  std::string group_, pattern_;  ///< a typical group, and the pattern for all like it; empty for the root
  std::vector<std::size_t> siblings_;  ///< for each wildcard that is no split: the number of its matches
};

}  // namespace

ImportHint import_hint(const std::vector<std::string>& files, const WantedTensors& wanted) {
  try {
    return HintFinder(files, wanted).find();
  } catch (const Error&) {  // the caller reports a better one
    return {};
  }
}

Error with_import_hint(const Error& error, const std::vector<std::string>& files,
                       const WantedTensors& wanted) {
  const ImportHint hint = import_hint(files, wanted);
  if (hint.text.empty()) return error;
  return {error.fault(), error.what(), hint.is_certain ? hint.text : error.hint() + "; or, " + hint.text};
}

}  // namespace lockstep::data
