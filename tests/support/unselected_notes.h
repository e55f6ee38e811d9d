// The notes that a config has about its keys before any run has read it.
#pragma once

#include <string>
#include <vector>

#include "core/config/options.h"

namespace lockstep {

/// Returns the notes on keys of components that are not selected.
inline std::vector<std::string> unselected_notes(const Config& config) {
  std::vector<std::string> notes;
  for (const UnusedSetting& each : config.unused())
    if (each.reason.find(" in use is ") != std::string::npos) notes.push_back(each.note());
  return notes;
}

}  // namespace lockstep
