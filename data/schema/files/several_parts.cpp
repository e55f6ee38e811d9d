#include "data/schema/files/several_parts.h"

#include <algorithm>
#include <iterator>

#include <spdlog/fmt/fmt.h>

#include "data/image/image_tree.h"
#include "data/schema/cf/grid_alignment.h"
#include "data/schema/converted_rows.h"
#include "data/schema/open_samples.h"
#include "data/schema/tensor_roles.h"
#include "data/tensor_names.h"

namespace lockstep::data {

void join_halves(std::vector<SplitPart>& parts, const TensorPair& named, std::vector<std::string>& notes) {
  const auto holds_only = [](SplitPart& part, const std::string& own, const std::string& other) {
    return find_tensor(part, own) != nullptr && find_tensor(part, other) == nullptr;
  };
  std::vector<SplitPart> joined;
  for (SplitPart& next : parts) {
    for (const auto& [first, second] :
         {std::pair(named.input, named.target), std::pair(named.target, named.input)})
      if (!joined.empty() && holds_only(joined.back(), first, second) && holds_only(next, second, first))
        keep_pair(next, named);  // both files may have auxiliary variables
    const auto in_next = [&](const StoredTensor& each) {
      return find_tensor(next, each.spec.name) != nullptr;
    };
    const bool apart = !joined.empty() && joined.back().run.empty() && next.run.empty() &&
                       std::ranges::none_of(joined.back().tensors, in_next);
    if (apart) align_rows(next.tensors, joined.back().tensors.front());
    if (!apart || next.tensors.front().rows != joined.back().tensors.front().rows) {
      joined.push_back(std::move(next));
      continue;
    }
    notes.push_back(fmt::format("'{}' and '{}' contain different tensors of the same samples",
                                joined.back().file.path(), next.file.path()));
    std::ranges::move(next.tensors, std::back_inserter(joined.back().tensors));
  }
  parts = std::move(joined);
}

void unify_types(std::vector<SplitPart>& parts, std::vector<std::string>& notes) {
  for (const StoredTensor& first : parts.front().tensors) {
    std::vector<StoredTensor*> all;
    Dtype common = first.spec.dtype;
    for (SplitPart& part : parts) {
      StoredTensor* const tensor = find_tensor(part, first.spec.name);
      if (tensor == nullptr) return;
      all.push_back(tensor);
      common = common_dtype(common, tensor->spec.dtype);
    }
    const auto has = [&](Dtype dtype) {
      return std::ranges::count(all, dtype, [](const StoredTensor* each) { return each->spec.dtype; });
    };
    if (has(common) == std::ssize(all) || has(Dtype::u8) > 0) continue;
    for (StoredTensor* const tensor : all) convert_rows(*tensor, common);
    notes.push_back(fmt::format("the files store '{}' in different types: reading all as {}", first.spec.name,
                                name_of(common)));
  }
}

std::int64_t stated_by(const std::vector<SplitPart>& parts) {
  std::int64_t classes = 0;
  for (const SplitPart& part : parts)
    classes =
        std::max(classes, stated_classes(part.fact("classes"), part.fact("class_names"), part.file.path()));
  return classes;
}

std::vector<std::string> notes_of(const std::vector<SplitPart>& parts) {
  std::vector<std::string> notes;
  for (const SplitPart& part : parts) {
    for (const auto& tensor : part.tensors)
      notes.insert(notes.end(), tensor.notes.begin(), tensor.notes.end());
    for (const char* key : {"mean", "deviation"}) {
      if (part.fact(key) != parts.front().fact(key))
        notes.push_back(
            fmt::format("the files specify different values of '{}': using those of '{}' for all files", key,
                        parts.front().file.path()));
    }
  }
  const auto states_other = [&](const SplitPart& part) {
    return part.fact("classes") != parts.front().fact("classes") && part.fact("class_names").empty();
  };
  if (std::ranges::any_of(parts, states_other))
    notes.push_back(fmt::format("the files specify different numbers of classes: using {} for all files",
                                stated_by(parts)));
  const auto& beside = parts.front().beside;
  if (beside.empty()) return notes;
  notes.push_back(
      fmt::format("ignoring {} other HDF5 dataset(s): {}", beside.size(), abbreviated_list(beside)));
  const auto is_input_name = [](const std::string& name) {
    return is_sample_name(name) && !is_target_name(name);
  };
  if (const auto other = std::ranges::find_if(beside, is_input_name); other != beside.end())
    notes.back() += fmt::format("; if '{}' is the input, set data.input to it", *other);
  return notes;
}

std::string order_note(const std::vector<SplitPart>& parts, const Options& settings) {
  constexpr std::size_t kLarge = 8 << 20, kMany = 8;  // less takes no longer than training on the sample
  if (!settings.boolean("shuffle")) return {};
  for (const StoredTensor& tensor : parts.front().tensors) {
    const std::size_t sample = tensor.spec.bytes(), block = tensor.block_bytes;
    std::size_t all = 0;
    for (const SplitPart& part : parts)
      all += part.tensors.empty() ? 0 : static_cast<std::size_t>(part.tensors.front().rows) * sample;
    if (block < kLarge || block < kMany * sample || all <= cache_bytes_of(settings)) continue;
    return fmt::format(
        "shuffled reading decompresses {} MB of '{}' per sample because the file has large chunks: convert "
        "it with `lockstep data import hdf5` for faster loading",
        block / 1'000'000, tensor.spec.name);
  }
  return {};
}

}  // namespace lockstep::data
