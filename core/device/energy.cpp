#include "core/device/energy.h"

#include <filesystem>
#include <fstream>
#include <optional>
#include <system_error>

namespace lockstep {

namespace {

namespace fs = std::filesystem;

std::string word_in(const fs::path& file) {
  std::string word;
  std::ifstream(file) >> word;
  return word;
}

std::optional<double> number_in(const fs::path& file) {
  double number = 0;
  if (std::ifstream(file) >> number) return number;
  return {};
}

/// Other zones are parts of packages, or the whole machine once more.
bool counts(const fs::path& zone) {
  const std::string name = word_in(zone / "name");
  return name.starts_with("package") || name == "dram";
}

}  // namespace

ProcessorEnergy::ProcessorEnergy(const std::string& folder) {
  std::error_code unreadable;
  for (const fs::directory_entry& zone : fs::directory_iterator(folder, unreadable)) {
    // Under `intel-rapl-mmio` the same packages are listed again.
    if (!zone.path().filename().string().starts_with("intel-rapl:") || !counts(zone)) continue;
    const fs::path file = zone.path() / "energy_uj";
    const auto now = number_in(file), range = number_in(zone.path() / "max_energy_range_uj");
    if (now && range) counters_.push_back({file.string(), *range, *now});
  }
}

double ProcessorEnergy::read() {
  if (counters_.empty()) return -1;
  for (Counter& counter : counters_) {
    const double now = number_in(counter.file).value_or(counter.last_uj);
    joules_ += (now - counter.last_uj + (now < counter.last_uj ? counter.range_uj : 0)) / 1e6;
    counter.last_uj = now;
  }
  return joules_;
}

}  // namespace lockstep
