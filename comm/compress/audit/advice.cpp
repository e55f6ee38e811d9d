#include "comm/compress/audit/advice.h"

#include <spdlog/fmt/fmt.h>
#include <spdlog/fmt/ranges.h>

#include <algorithm>
#include <array>
#include <nlohmann/json.hpp>
#include <string_view>

#include "comm/compress/rules.h"

namespace lockstep::comm::audit {
namespace {

/// The single steps of these are meant to be far off. An own compressor may be one of that kind.
constexpr std::array<std::string_view, 6> kFarOffCompressors{"topk",    "shared_topk", "random_k",
                                                             "ef_sign", "sign_vote",   "own"};
/// Among more tensors than this, a wildcard stands for the number of a layer.
constexpr std::size_t kMostSingleRules = 4;

bool deserves_warning(const Share& share) {
  const bool is_far_off = std::ranges::count(kFarOffCompressors, share.compressor) > 0;
  return !is_far_off && !harm(share).empty();
}

/// Returns "layers.*.weight" for "layers.3.weight". The last component is never the number of a layer.
std::string with_any_layer(std::string_view name) {
  std::string pattern;
  for (std::size_t dot = name.find('.'); dot != std::string_view::npos; dot = name.find('.')) {
    const std::string_view component = name.substr(0, dot);
    const bool is_number = dot > 0 && component.find_first_not_of("0123456789") == std::string_view::npos;
    pattern += is_number ? "*" : component;
    pattern += '.';
    name.remove_prefix(dot + 1);
  }
  return pattern.append(name);
}

}  // namespace

AdviceNews Advice::update(std::span<const Share> shares) {
  std::map<std::string, std::string> harms;  // of the tensors whose windows agree from now on
  for (const Share& share : shares) {
    int& windows = harmed_windows_[share.name];
    windows = deserves_warning(share) ? windows + 1 : 0;
    if (windows == kAgreeingWindows) harms[share.name] = harm(share);
  }
  AdviceNews news;
  for (const auto& each : harms) news.flagged.push_back(each.first);

  const std::vector<std::string> added = new_patterns(news.flagged);
  if (added.empty()) return news;
  const char* const severity = patterns_.empty() ? "warning" : "note";
  patterns_.insert(patterns_.end(), added.begin(), added.end());
  news.note = fmt::format(
      "{}: {} loses small gradients of {}: {}. To avoid that, use --set 'compress.rules={}', or "
      "compress.name=auto",
      severity, label_, listing(news.flagged), harms.begin()->second, proposed_rules());
  return news;
}

/// Returns patterns, each once, for those of the tensors that no earlier proposal covers.
std::vector<std::string> Advice::new_patterns(std::span<const std::string> names) const {
  std::vector<std::string> added;
  for (const std::string& name : names) {
    if (std::ranges::any_of(patterns_, [&](const std::string& each) { return matches(each, name); }))
      continue;
    const std::string pattern = names.size() > kMostSingleRules ? with_any_layer(name) : name;
    if (std::ranges::count(added, pattern) == 0) added.push_back(pattern);
  }
  return added;
}

/// Returns a JSON list in ASCII. The first rule that matches applies, so the user's own come last.
std::string Advice::proposed_rules() const {
  std::vector<std::string> rules;
  for (const std::string& pattern : patterns_) rules.push_back(pattern + "=none");
  rules.insert(rules.end(), given_rules_.begin(), given_rules_.end());
  for (std::string& rule : rules) rule = nlohmann::json(rule).dump(-1, ' ', /*ensure_ascii=*/true);
  return fmt::format("[{}]", fmt::join(rules, ", "));
}

}  // namespace lockstep::comm::audit
