#include "trainer/run/energy_use.h"

#include <algorithm>
#include <string>
#include <vector>

#include "core/device/backends.h"
#include "core/random.h"
#include "core/system/host_name.h"

namespace lockstep::trainer {

namespace {

constexpr std::chrono::seconds kLookEvery{20};

double counted(Device device) { return backend_of(device).energy_j(device); }

}  // namespace

EnergyUse::EnergyUse(Device device, comm::Control& control) : device_(device) {
  const std::vector<std::int64_t> places = control.gather(
      static_cast<std::int64_t>(name_hash(this_host() + " " + backend_of(device).identity(device))));
  const auto rank = static_cast<std::size_t>(control.rank());
  const auto first = std::ranges::find(places, places[rank]) - places.begin();
  counts_ = static_cast<std::size_t>(first) == rank;
  if (counts_) first_j_ = counted(device);
}

void EnergyUse::look() {
  if (!counts_ || first_j_ < 0 || std::chrono::steady_clock::now() - looked_ < kLookEvery) return;
  looked_ = std::chrono::steady_clock::now();
  static_cast<void>(counted(device_));
}

double EnergyUse::joules(comm::Control& control) const {
  const double now = counts_ && first_j_ >= 0 ? counted(device_) : -1;
  const bool unknown = counts_ && now < 0;
  const double total = control.sum(counts_ && !unknown ? now - first_j_ : 0);
  return control.maximum(unknown ? 1 : 0) > 0 ? -1 : total;
}

}  // namespace lockstep::trainer
