// The config sections "exchange" and "compress": their settings and the options built from them.
#pragma once

#include <span>

#include "comm/exchange.h"
#include "core/config/options.h"

namespace lockstep::comm {

[[nodiscard]] std::span<const Setting> exchange_settings();
[[nodiscard]] std::span<const Setting> compress_settings();

/// The part of exchange_options() that the section "compress" determines.
[[nodiscard]] CompressionOptions compression_options(const Config& config, const Momentum& momentum);

/// Builds the options from both sections for an optimizer with this momentum. The caller sets the device,
/// seed and steps.
[[nodiscard]] ExchangeOptions exchange_options(const Config& config, const Momentum& momentum);

}  // namespace lockstep::comm
