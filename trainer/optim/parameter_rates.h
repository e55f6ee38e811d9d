// Factors of the learning rate by the names of slots, as `optimizer.rates` gives them: 0 freezes a slot.
#pragma once

#include <memory>
#include <string>
#include <vector>

#include "core/config/options.h"
#include "trainer/optim/optimizer.h"

namespace lockstep::trainer {

/// Whether the first of the rules, such as "fc.*=10", that matches `name` has the factor 0. Throws
/// Fault::config for a rule without a factor.
[[nodiscard]] bool freezes(const std::vector<std::string>& rules, const std::string& name);

/// Throws Fault::config for a rule of `optimizer.rates` or `optimizer.decays` without a factor.
void check_factor_rules(const Options& optimizer);

/// One factor per trainable slot of `all`, by the first rule that matches; empty without rules. Throws
/// Fault::config for a rule without a factor, for a pattern that matches nothing (naming the nearest slot),
/// and where nothing would train.
[[nodiscard]] RateFactors rate_factors(const std::vector<std::string>& rules, const SlotLayout& all);

/// The optimizer that the config names, with its factors, for the `trainable` slots of `all`. `trainable`
/// must outlive it.
[[nodiscard]] std::unique_ptr<Optimizer> make_optimizer(const Config& config, const SlotLayout& all,
                                                        const SlotLayout& trainable, Device device);

/// How many slots are frozen or have a rate of their own; empty where none does.
[[nodiscard]] std::string rates_text(const Optimizer& optimizer, const SlotLayout& all);

}  // namespace lockstep::trainer
