// Compression as a config asks for it.
#pragma once

#include <set>
#include <string>
#include <vector>

#include "comm/compress/auto/auto_choice.h"
#include "comm/compress/compression.h"
#include "comm/compress/options.h"
#include "core/config/options.h"
#include "core/tensor/parameters.h"
#include "trainer/step/options.h"

namespace lockstep::trainer {

/// How gradients are exchanged beside the optimizer that the config names.
[[nodiscard]] comm::ExchangeOptions exchange_options(const Config& config, const SyncOptions& sync);
/// The same on several ranks.
[[nodiscard]] comm::ExchangeOptions exchange_options(const Config& config);

/// The compressor to use, or an empty one if `auto` has yet to choose. A resumed run keeps the choice of its
/// checkpoint (`saved`, its shared part).
[[nodiscard]] comm::CompressorChoice known_compressor(const StateReader& saved, const std::string& setting);

/// `options` take the compressor and, where they leave the exact start open, the one that the run began with,
/// if by the same compressor: a resumed run keeps it, however many steps it has now.
void adopt(const std::string& compressor, const StateReader& saved, comm::CompressionOptions& options);
/// For checkpoints: what adopt() reads.
void save_start(StateWriter& shared, const std::string& compressor, const comm::Compression& compression);
/// Sentences for the start of a run: how many steps are exact, what fits badly, and which rules change
/// nothing.
[[nodiscard]] std::vector<std::string> compression_notes(const Config& config,
                                                         const comm::Compression& compression,
                                                         const SlotLayout& layout);
/// "int8", or "none but for 2 rules": for the header of a run.
[[nodiscard]] std::string compression_text(const Config& config, const std::string& compressor);

/// The compressors that do not fit the optimizer, or what the rule sends.
[[nodiscard]] std::vector<Error> momentum_conflicts(const Config& config, const SyncOptions& sync);

/// Throws Fault::config unless the compressors `names` accept their settings and work together on `ranks`.
/// Returns whether a CUDA graph can capture them.
bool check_compressors(comm::CompressionOptions options, const std::set<std::string>& names, int ranks);

}  // namespace lockstep::trainer
