// The sections "exchange" and "compress" of a config: their keys, and the options that they make.
#pragma once

#include <span>

#include "comm/exchange.h"
#include "core/config/options.h"

namespace lockstep::comm {

[[nodiscard]] std::span<const Setting> exchange_settings();
[[nodiscard]] std::span<const Setting> compress_settings();

/// What both sections ask for beside an optimizer with this momentum. Device, seed and steps are the
/// caller's.
[[nodiscard]] ExchangeOptions exchange_options(const Config& config, const Momentum& momentum);

}  // namespace lockstep::comm
