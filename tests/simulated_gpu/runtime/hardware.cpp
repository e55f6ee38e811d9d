// Reads and changes the fields of hardware.h by name, for the environment and for ctypes.
#include "hardware.h"

#include <algorithm>
#include <array>
#include <cctype>
#include <cstdio>
#include <cstdlib>
#include <string_view>
#include <utility>

namespace simulated_gpu {
namespace {

template <class Member>
using Named = std::pair<std::string_view, Member>;

constexpr auto kSettings = std::to_array<Named<std::int64_t Hardware::*>>({
    {"devices", &Hardware::devices},
    {"capability", &Hardware::capability},
    {"shared_bytes", &Hardware::shared_bytes},
    {"multiprocessors", &Hardware::multiprocessors},
    {"memory_mib", &Hardware::memory_mib},
    {"memory_gb_s", &Hardware::memory_gb_s},
    {"order", &Hardware::order},
    {"values", &Hardware::values},
    {"link_mb_s", &Hardware::link_mb_s},
    {"infiniband", &Hardware::infiniband},
    {"fault", &Hardware::fault},
    {"nccl_init", &Hardware::nccl_init},
    {"nccl_call", &Hardware::nccl_call},
    {"nccl_async", &Hardware::nccl_async},
    {"clock_reasons", &Hardware::clock_reasons},
});
constexpr auto kCounters = std::to_array<Named<std::atomic<std::int64_t> Counters::*>>({
    {"host_waits", &Counters::host_waits},
    {"pacing_waits", &Counters::pacing_waits},
    {"bytes_to_host", &Counters::bytes_to_host},
    {"bytes_to_device", &Counters::bytes_to_device},
    {"bytes_sent", &Counters::bytes_sent},
    {"bytes_moved", &Counters::bytes_moved},
    {"kernels", &Counters::kernels},
    {"events", &Counters::events},
    {"contexts", &Counters::contexts},
});
constexpr auto kOrders = std::to_array<Named<Order>>(
    {{"immediate", kImmediate}, {"concurrent", kConcurrent}, {"deferred", kDeferred}});

template <class Table>
auto lookup(const Table& table, std::string_view name) {
  for (const auto& [known, value] : table)
    if (known == name) return value;
  unsupported("the name '" + std::string(name) + "'");
}

Hardware from_environment() {
  Hardware read;
  for (const auto& [name, field] : kSettings) {
    std::string variable = "SIMULATED_GPU_" + std::string(name);
    std::ranges::transform(variable, variable.begin(), [](unsigned char c) { return std::toupper(c); });
    if (const char* text = std::getenv(variable.c_str()))
      read.*field = field == &Hardware::order ? std::int64_t{lookup(kOrders, text)} : std::stoll(text);
  }
  return read;
}

}  // namespace

Hardware hardware = from_environment();
Counters counters;

void unsupported(const std::string& what) {
  std::fprintf(stderr, "the simulated GPU does not support %s\n", what.c_str());
  std::abort();
}

extern "C" void simulated_gpu_set(const char* name, std::int64_t value) {
  hardware.*lookup(kSettings, name) = value;
}
extern "C" std::int64_t simulated_gpu_count(const char* name) { return counters.*lookup(kCounters, name); }

}  // namespace simulated_gpu
