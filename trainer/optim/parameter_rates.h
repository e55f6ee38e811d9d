// Learning rate multipliers by parameter name, from `optimizer.rates`. A factor of 0 freezes a parameter.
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

/// One factor per trainable parameter of `all`, from the first matching rule; empty without rules. Throws
/// Fault::config if a rule has no factor, a pattern matches nothing (suggesting the closest name), or all
/// parameters are frozen.
[[nodiscard]] RateFactors rate_factors(const std::vector<std::string>& rules, const SlotLayout& all);

/// The configured optimizer, with its factors, for the `trainable` parameters of `all`. `trainable` must
/// outlive it.
[[nodiscard]] std::unique_ptr<Optimizer> make_optimizer(const Config& config, const SlotLayout& all,
                                                        const SlotLayout& trainable, Device device);

/// A log message that counts the parameters that are frozen or have a scaled learning rate; empty if none.
[[nodiscard]] std::string rates_text(const Optimizer& optimizer, const SlotLayout& all);

}  // namespace lockstep::trainer
