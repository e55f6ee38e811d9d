#include "trainer/weights/weight_names.h"

#include <spdlog/fmt/fmt.h>

#include <algorithm>
#include <charconv>
#include <iterator>
#include <map>
#include <set>
#include <utility>

#include "core/error.h"

namespace lockstep::trainer {
namespace {

/// How many names a sentence lists.
constexpr std::size_t kListed = 5;
/// Of all tensors a third stand behind a prefix: less is a part of a larger model.
constexpr std::size_t kLeastShare = 3;

/// For each prefix the places that names behind it fill.
using Coverage = std::map<std::string_view, std::set<std::size_t>>;

Coverage coverage_of(const std::vector<std::string_view>& names, const std::vector<WeightTarget>& places) {
  std::multimap<std::string_view, std::size_t> wanted;
  for (std::size_t i = 0; i < places.size(); ++i) {
    for (const auto& candidate : places[i].candidates) wanted.emplace(candidate.theirs, i);
  }
  Coverage coverage;
  for (const std::string_view name : names) {
    std::size_t begin = 0;
    do {
      const auto [first, last] = wanted.equal_range(name.substr(begin));
      for (auto each = first; each != last; ++each) coverage[name.substr(0, begin)].insert(each->second);
      begin = name.find('.', begin) + 1;
    } while (begin != 0);
  }
  return coverage;
}

std::size_t count_behind(std::string_view prefix, const std::vector<std::string_view>& names) {
  return static_cast<std::size_t>(
      std::ranges::count_if(names, [&](std::string_view name) { return name.starts_with(prefix); }));
}

Error several(const std::string& origin, std::string_view one, std::string_view other) {
  return {Fault::checkpoint,
          fmt::format("'{}' contains the model more than once, under the prefixes '{}' and '{}'", origin, one,
                      other),
          fmt::format("select one with init.prefix, for example --set init.prefix={}", one)};
}

/// The name of a torchvision ResNet parameter in transformers' ResNetModel, or empty. Stages and layers count
/// from 0 there.
std::string transformers_resnet_name(std::string_view name) {
  // Consumes `word`, a number and a dot. Returns the number, or -1 if the name does not start with them.
  const auto take = [&name](std::string_view word) {
    const std::size_t dot = name.find('.', word.size());
    int number = -1;
    if (!name.starts_with(word) || dot == std::string_view::npos ||
        std::from_chars(&name[word.size()], &name[dot], number).ptr != &name[dot] || number < 0)
      return -1;
    name.remove_prefix(dot + 1);
    return number;
  };
  const int stage = take("layer"), block = take("");
  const int shortcut = take("downsample."), conv = take("conv"), layer = std::max(conv, take("bn"));
  const auto leaf = fmt::format("{}.{}", conv >= 0 || shortcut == 0 ? "convolution" : "normalization", name);
  if (stage < 0 && block < 0) return layer == 1 ? "embedder.embedder." + leaf : "";
  if (stage < 0 || block < 0 || (shortcut < 0 && layer < 0)) return "";
  return fmt::format("encoder.stages.{}.layers.{}.{}.{}", stage - 1, block,
                     shortcut >= 0 ? "shortcut" : fmt::format("layer.{}", layer - 1), leaf);
}

std::vector<std::string> aliases_of(const std::string& name) {
  constexpr std::pair<std::string_view, std::string_view> kAliases[] = {
      {".shortcut.", ".downsample."},
      {".downsample.", ".shortcut."},
      {".linear.", ".fc."},
      {".fc.", ".linear."},
      {".fc.", ".classifier.1."},              // transformers
      {".classifier.0.", ".pre_logits.fc1."},  // timm's VGG
      {".classifier.3.", ".pre_logits.fc2."},
      {".classifier.6.", ".head.fc."}};
  std::vector<std::string> aliases;
  for (const auto& [ours, theirs] : kAliases) {
    std::string dotted = "." + name;
    if (const std::size_t at = dotted.find(ours); at != std::string::npos)
      aliases.push_back(dotted.replace(at, ours.size(), theirs).substr(1));
  }
  if (const std::string backbone = transformers_resnet_name(name); !backbone.empty())
    aliases.insert(aliases.end(), {backbone, "resnet." + backbone});
  return aliases;
}

}  // namespace

std::vector<WeightTarget> weight_targets(const models::WeightConventions& model, const ParameterStore& store,
                                         bool ours) {
  std::vector<WeightTarget> places;
  for (const SlotLayout* layout : {&store.all_parameters(), &store.state_layout()}) {
    for (const Slot& slot : layout->slots()) places.push_back({slot.name, slot.shape, {}, {}});
  }
  const auto foreign = model.foreign_names();
  for (WeightTarget& place : places) {
    for (const auto& name : foreign) {
      if (name.ours != place.name) continue;
      place.length_setting = name.length_setting;
      if (!ours) place.candidates.push_back(name);
    }
    const bool listed =
        std::ranges::any_of(place.candidates, [&](const auto& name) { return name.theirs == place.name; });
    if (!listed) place.candidates.push_back({place.name, place.name});
  }
  return places;
}

void add_other_names(std::vector<WeightTarget>& places, const StoredTensors& tensors) {
  const auto is_there = [&](const std::string& name) {  // after any prefix
    const std::string dotted = "." + name;
    return std::ranges::any_of(
        tensors, [&](const auto& each) { return each.first == name || each.first.ends_with(dotted); });
  };
  for (WeightTarget& place : places) {
    if (is_there(place.name)) continue;
    for (const std::string& alias : aliases_of(place.name))
      if (is_there(alias)) place.candidates.push_back({place.name, alias});
  }
}

std::string existing_prefix(const WeightFile& file, std::string wanted) {
  if (wanted.empty()) return "";
  if (!wanted.ends_with('.')) wanted += '.';
  for (const std::string& prefix : {file.scope + wanted, wanted}) {
    const auto first = file.tensors.lower_bound(prefix);
    if (first != file.tensors.end() && first->first.starts_with(prefix)) return prefix;
  }
  return "";
}

std::string find_prefix(const WeightFile& file, const std::vector<WeightTarget>& places,
                        const std::string& wanted) {
  std::vector<std::string_view> names;
  for (const auto& [name, tensor] : file.tensors)
    if (name.starts_with(file.scope)) names.emplace_back(name);
  if (!wanted.empty()) {
    if (std::string prefix = existing_prefix(file, wanted); !prefix.empty()) return prefix;
    throw Error(Fault::checkpoint,
                fmt::format("no tensor name in '{}' begins with '{}{}'", file.path, wanted,
                            wanted.ends_with('.') ? "" : "."),
                fmt::format("set init.prefix to a prefix of the tensor names; the first name is '{}'",
                            names.empty() ? "" : names.front()));
  }
  const Coverage coverage = coverage_of(names, places);
  std::string_view best;
  std::size_t most = 0;
  for (const auto& [prefix, filled] : coverage) {
    if (filled.size() < most || (filled.size() == most && prefix.size() >= best.size())) continue;
    if (!prefix.empty() && count_behind(prefix, names) * kLeastShare < names.size()) continue;
    best = prefix;
    most = filled.size();
  }
  for (const auto& [prefix, filled] : coverage) {
    const bool whole = filled.size() == most && most * 2 >= places.size();
    if (whole && !prefix.starts_with(best)) throw several(file.path, best, prefix);
  }
  return std::string(best);
}

std::vector<std::string> copies_among(const std::vector<std::string>& names,
                                      const std::vector<WeightTarget>& places) {
  const Coverage coverage = coverage_of({names.begin(), names.end()}, places);
  std::vector<std::string> copies;
  std::ranges::copy_if(names, std::back_inserter(copies), [&](const std::string& name) {
    return std::ranges::any_of(coverage, [&](const auto& each) {
      return !each.first.empty() && name.starts_with(each.first) && each.second.size() * 2 >= places.size();
    });
  });
  return copies;
}

std::string listing(const std::vector<std::string>& names) {
  std::string text;
  for (std::size_t i = 0; i < std::min(names.size(), kListed); ++i) {
    text += fmt::format("{}'{:.200}'", i > 0 ? ", " : "", names[i]);
  }
  return names.size() > kListed ? fmt::format("{} and {} more", text, names.size() - kListed) : text;
}

}  // namespace lockstep::trainer
