// Entries of the fabric registry, each defined in its own file.
#pragma once

#include "comm/forecast/fabric.h"

namespace lockstep::comm {

extern const FabricRegistry::Row kFatTree;
extern const FabricRegistry::Row kDragonfly;
extern const FabricRegistry::Row kTorus;

}  // namespace lockstep::comm
