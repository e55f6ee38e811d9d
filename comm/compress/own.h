// The compressor `own`: a Python class of the user. The Python package encodes a group into one payload and
// decodes those of all ranks (python/lockstep/_base/own_compressor.py); this side all-gathers them.
//
// Its row is not among compressors().rows(), because it cannot work without that package.
#pragma once

#include <string_view>

#include "comm/compress/compressor.h"

namespace lockstep::comm {

extern const CompressorRegistry::Row kOwn;

/// Like compressors().row(), but it also knows `own`.
[[nodiscard]] const CompressorRegistry::Row& compressor_row(std::string_view name);

/// Returns the class and its arguments as "FILE.py:Class(NAME=VALUE, ...)", without empty parentheses.
[[nodiscard]] std::string own_class(const Options& settings);

/// Whether these options select `own` for any parameter. The size of its payload is known only after the
/// encoding, so it blocks the thread that enqueues the exchange.
[[nodiscard]] bool uses_own_compressor(const CompressionOptions& options);

/// Takes a JSON request, and returns a JSON reply that is valid until the thread's next call.
using CompressorServer = const char* (*)(const char* request);
void set_compressor_server(CompressorServer server) noexcept;

}  // namespace lockstep::comm
