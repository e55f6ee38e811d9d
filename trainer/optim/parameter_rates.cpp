#include "trainer/optim/parameter_rates.h"

#include <algorithm>
#include <charconv>
#include <cmath>
#include <optional>

#include "comm/compress/rules.h"
#include "core/error.h"

namespace lockstep::trainer {

namespace {

struct RateRule {
  std::string pattern;
  float factor = 1;
};

RateRule parse_rate(const std::string& rule, const std::string& setting) {
  const std::size_t equal = rule.rfind('=');
  RateRule parsed{rule.substr(0, equal)};
  const char* const end = rule.data() + rule.size();
  const auto [stopped, failure] =
      std::from_chars(equal == std::string::npos ? end : rule.data() + equal + 1, end, parsed.factor);
  if (failure == std::errc() && stopped == end && std::isfinite(parsed.factor) && parsed.factor >= 0 &&
      !parsed.pattern.empty())
    return parsed;
  throw Error(
      Fault::config,
      "'" + rule + "' in " + setting + " is not of the form PATTERN=FACTOR with a non-negative factor",
      "write, for example, \"fc.*=10\", or \"layer1.*=0\" to freeze");
}

/// The names of slots and of all that holds slots: "layer1", "layer1.0", "layer1.0.conv1", ...
std::vector<std::string> names_in(const SlotLayout& layout) {
  std::vector<std::string> names;
  for (const Slot& slot : layout.slots()) {
    for (std::size_t dot = slot.name.find('.'); dot != std::string::npos; dot = slot.name.find('.', dot + 1))
      names.push_back(slot.name.substr(0, dot));
    names.push_back(slot.name);
  }
  std::ranges::sort(names);
  names.erase(std::unique(names.begin(), names.end()), names.end());
  return names;
}

Error matches_nothing(const std::string& pattern, const std::string& setting, const SlotLayout& layout) {
  std::string word = pattern;
  while (word.ends_with('*') || word.ends_with('.')) word.pop_back();
  const std::string near = nearest(word, names_in(layout));
  const Slot* const slot = near.empty() ? nullptr : layout.find(near);
  const std::string meant =
      near.empty() ? "" : "did you mean '" + near + (slot == nullptr ? ".*" : "") + "'? ";
  return {Fault::config, "no parameter matches '" + pattern + "' in " + setting,
          meant + "use the model's parameter names, from '" + layout.slots().back().name + "' to '" +
              layout.slots().front().name + "'; an exported checkpoint lists them all"};
}

/// One factor per trainable slot from rules of which the first that matches counts, none where no rule does;
/// empty without rules.
std::vector<std::optional<float>> factors_of(const std::vector<std::string>& rules,
                                             const std::string& setting, const SlotLayout& layout) {
  if (rules.empty()) return {};
  std::vector<std::optional<float>> found(layout.slots().size());
  for (const std::string& text : rules) {
    const RateRule rule = parse_rate(text, setting);
    bool used = false;
    for (std::size_t i = 0; i < found.size(); ++i) {
      if (!comm::matches(rule.pattern, layout.slots()[i].name)) continue;
      used = true;
      if (!found[i]) found[i] = rule.factor;
    }
    if (!used) throw matches_nothing(rule.pattern, setting, layout);
  }
  std::vector<std::optional<float>> trainable;
  for (std::size_t i = 0; i < found.size(); ++i)
    if (layout.slots()[i].role == Role::trainable) trainable.push_back(found[i]);
  return trainable;
}

}  // namespace

bool freezes(const std::vector<std::string>& rules, const std::string& name) {
  for (const std::string& text : rules) {
    const RateRule rule = parse_rate(text, "optimizer.rates");
    if (comm::matches(rule.pattern, name)) return rule.factor == 0;
  }
  return false;
}

void check_factor_rules(const Options& optimizer) {
  for (const std::string key : {"rates", "decays"})
    for (const std::string& rule : optimizer.texts(key)) parse_rate(rule, "optimizer." + key);
}

RateFactors rate_factors(const std::vector<std::string>& rules, const SlotLayout& all) {
  RateFactors factors;
  for (const auto& each : factors_of(rules, "optimizer.rates", all)) factors.push_back(each.value_or(1.0f));
  if (rules.empty() && (all.slots().empty() || !all.trainable().slots().empty())) return {};
  if (std::ranges::all_of(factors, [](float factor) { return factor == 0; })) {
    throw Error(Fault::config, "optimizer.rates freezes every parameter: there is nothing to train",
                "unfreeze some parameters, or use `lockstep eval`");
  }
  return factors;
}

std::unique_ptr<Optimizer> make_optimizer(const Config& config, const SlotLayout& all,
                                          const SlotLayout& trainable, Device device) {
  auto optimizer =
      optimizers().create(config.part_name("optimizer"), config.part("optimizer"), trainable, device);
  const Options settings = config.section("optimizer");
  optimizer->scale_rates(rate_factors(settings.texts("rates"), all));
  optimizer->scale_decays(factors_of(settings.texts("decays"), "optimizer.decays", all));
  return optimizer;
}

std::string rates_text(const Optimizer& optimizer, const SlotLayout& all) {
  const auto frozen = std::ranges::count(all.slots(), Role::frozen, &Slot::role);
  const auto scaled =
      std::ranges::count_if(optimizer.rate_factors(), [](float factor) { return factor != 1; });
  if (frozen + scaled == 0) return "";
  return "optimizer.rates: of " + std::to_string(all.slots().size()) + " parameter tensors, " +
         std::to_string(frozen) + " are frozen and " + std::to_string(scaled) +
         " have a scaled learning rate; " + std::to_string(all.trainable().canonical_count()) + " of " +
         std::to_string(all.canonical_count()) + " parameters are trainable";
}

}  // namespace lockstep::trainer
