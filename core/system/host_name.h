#pragma once

#include <string>

namespace lockstep {

/// This machine's name.
[[nodiscard]] std::string this_host();

}  // namespace lockstep
