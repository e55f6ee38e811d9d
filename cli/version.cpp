#include "cli/version.h"

#include <spdlog/fmt/fmt.h>

#include "comm/device_transport.h"
#include "comm/transport/library_choice.h"
#include "core/cpu_dispatch.h"
#include "core/device/backends.h"
#include "core/device/cuda_obstacle.h"
#include "data/hdf5/hdf5_file.h"
#include "models/ops/cpu/backend.h"
#include "models/versions.h"

namespace lockstep::cli {

namespace {

/// "g++ 16.2.0" or "clang++ 22.1.0".
std::string compiler() {
#ifdef __clang__
  return "clang++ " __clang_version__;
#else
  return "g++ " __VERSION__;
#endif
}

/// Only wheels choose their MPI library. Their loader has either loaded CUDA or left the reason why not.
bool is_cuda_wheel() { return comm::library_choice() && (is_built(DeviceKind::cuda) || cuda_obstacle()); }

std::string cuda_text() {
  if (is_built(DeviceKind::cuda)) return backend_of({DeviceKind::cuda, 0}).versions();
  const auto obstacle = cuda_obstacle();
  return obstacle ? fmt::format("not loaded: {}; {}", obstacle->problem, obstacle->hint) : "no";
}

std::vector<std::pair<std::string, std::string>> components() {
  std::vector<std::pair<std::string, std::string>> all{
      {"MPI", comm::describe_mpi_library()},
      {"HDF5", data::hdf5_version()},
      {"oneDNN", models::onednn_version()},
      {"CPU", fmt::format("{}{}", vector_set_name(), has_wide_vectors() ? "" : ", no Winograd convolution")},
      {"CUDA", cuda_text()}};
  for (const auto& [name, version] : models::cuda_libraries()) all.emplace_back(name, version);
  all.emplace_back("NCCL", cuda_obstacle() ? "not loaded" : comm::nccl_version());
  all.emplace_back("compiler", compiler());
  return all;
}

}  // namespace

std::string version_text() {
  std::string text =
      is_cuda_wheel() ? "lockstep " LOCKSTEP_VERSION " (CUDA wheel)\n" : "lockstep " LOCKSTEP_VERSION "\n";
  for (const auto& [name, version] : components()) text += fmt::format("  {:<9} {}\n", name, version);
  return text;
}

std::string version_line() {
  std::string text = "lockstep " LOCKSTEP_VERSION;
  for (const auto& [name, version] : components()) text += fmt::format(", {} {}", name, version);
  return text;
}

}  // namespace lockstep::cli
