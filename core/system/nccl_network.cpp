#include "core/system/nccl_network.h"

#include <dlfcn.h>
#include <strings.h>
#include <sys/mman.h>
#include <unistd.h>

#include <algorithm>
#include <cstdlib>
#include <filesystem>
#include <fstream>
#include <map>
#include <string_view>
#include <utility>

#include "core/system/input_file.h"

namespace lockstep {

namespace {

constexpr const char* kSlingshot = "Slingshot";
constexpr std::string_view kVerbsDevice = "/dev/infiniband/uverbs";

std::string first_line_of(const std::filesystem::path& file) {
  std::string line;
  std::getline(open_if_regular(file), line);
  return line;
}

/// Returns NCCL's settings. The environment takes precedence over the user's file, and that over the site's
/// file (initEnv() in NCCL's misc/param.cc).
std::map<std::string, std::string> nccl_settings(const std::string& root) {
  std::map<std::string, std::string> settings;
  const auto add = [&](const std::string& line) {
    if (const std::size_t equals = line.find('='); equals != std::string::npos)
      settings.emplace(line.substr(0, equals), line.substr(equals + 1));
  };
  for (char** each = environ; *each != nullptr; ++each) add(*each);
  const std::string named = settings["NCCL_CONF_FILE"];
  for (const std::string& path :
       {named.empty() ? settings["HOME"] + "/.nccl.conf" : named, root + "/etc/nccl.conf"}) {
    std::ifstream file = open_if_regular(path);
    for (std::string line; std::getline(file, line);) add(line);
  }
  return settings;
}

/// Returns whether the library itself is missing. A missing dependency does not count, because a process with
/// PyTorch may have it.
bool is_library_missing(const std::string& name) {
  if (::dlopen(name.c_str(), RTLD_LAZY) != nullptr) return false;
  return std::string_view(::dlerror()).starts_with(name + ": cannot open");
}

/// Returns whether this process has an InfiniBand verbs device open. NCCL keeps open each device that it may
/// use (transport/net_ib/init.cc), but MPI may open one too.
bool has_open_verbs_device(const std::string& root) {
  return std::ranges::any_of(directory_entries("/proc/self/fd"),
                             [&](const std::filesystem::path& descriptor) {
                               std::error_code closed;
                               const std::string file = std::filesystem::read_symlink(descriptor, closed);
                               return file.starts_with(root + std::string(kVerbsDevice));
                             });
}

/// Returns the network's name from the first line such as "... NCCL INFO Using network IB" (commAlloc() in
/// NCCL's init.cc), or an empty string.
std::string network_in_log(const std::string& path) {
  constexpr std::string_view kMark = "NCCL INFO Using network ";
  std::ifstream log = open_if_regular(path);
  for (std::string line; std::getline(log, line);)
    if (const std::size_t at = line.find(kMark); at != std::string::npos)
      return line.substr(at + kMark.size());
  return "";
}

}  // namespace

std::optional<FastNetwork> find_fast_network(const std::string& root) {
  if (const auto devices = directory_entries(root + "/sys/class/cxi"); !devices.empty())
    return FastNetwork{kSlingshot, devices.front().filename()};
  for (const auto& [layer, kind] : {std::pair{"InfiniBand", "InfiniBand"}, {"Ethernet", "RoCE"}})
    for (const auto& device : directory_entries(root + "/sys/class/infiniband"))
      for (const auto& port : directory_entries(device / "ports"))
        if (first_line_of(port / "state") == "4: ACTIVE" && first_line_of(port / "link_layer") == layer)
          return FastNetwork{kind, device.filename()};
  return std::nullopt;
}

std::string nccl_obstacle(const FastNetwork& network, const std::string& root) {
  std::map<std::string, std::string> settings = nccl_settings(root);
  if (::strcasecmp(settings["NCCL_NET"].c_str(), "Socket") == 0) return "NCCL_NET=Socket is set";
  if (network.kind == kSlingshot) {
    const std::string& plugin = settings["NCCL_NET_PLUGIN"];
    if (plugin == "none") return "NCCL_NET_PLUGIN=none is set";
    const bool is_missing = is_library_missing("libnccl-net.so") && is_library_missing("librccl-net.so");
    return plugin.empty() && is_missing ? "libnccl-net.so is not found" : "";
  }
  if (const std::string& disabled = settings["NCCL_IB_DISABLE"];
      std::strtol(disabled.c_str(), nullptr, 0) != 0)
    return "NCCL_IB_DISABLE=" + disabled + " is set";
  if (directory_entries(root + "/dev/infiniband").empty()) return "/dev/infiniband is missing";
  return is_library_missing("libibverbs.so.1") ? "libibverbs.so.1 is not found" : "";
}

std::string nccl_network_hint(const FastNetwork& network) {
  if (network.kind == kSlingshot)
    return "load the site's module with the aws-ofi-nccl plugin, which a container needs too, and check "
           "NCCL_NET and NCCL_NET_PLUGIN; NCCL_DEBUG=INFO shows the details";
  return "check NCCL_IB_DISABLE, NCCL_IB_HCA and NCCL_NET; a container needs /dev/infiniband, libibverbs and "
         "its providers (rdma-core); NCCL_DEBUG=INFO shows the details";
}

NcclNetworkWatch::NcclNetworkWatch(std::string root)
    : root_(std::move(root)), network_(find_fast_network(root_)) {
  const auto is_debug = [](const auto& setting) { return setting.first.starts_with("NCCL_DEBUG"); };
  if (!network_ || std::ranges::any_of(nccl_settings(root_), is_debug)) return;
  const int memory = ::memfd_create("nccl-log", MFD_CLOEXEC);  // never closed: NCCL may open it at any time
  if (memory < 0) return;
  // The path avoids /proc/self, which a child that inherits the variable would resolve to its own files.
  log_ = "/proc/" + std::to_string(::getpid()) + "/fd/" + std::to_string(memory);
  if (::access(log_.c_str(), W_OK) != 0) return;  // NCCL would print to the terminal instead
  ::setenv("NCCL_DEBUG", "INFO", 1);
  ::setenv("NCCL_DEBUG_FILE", log_.c_str(), 1);
  has_variables_ = true;
}

void NcclNetworkWatch::withdraw() {
  if (!std::exchange(has_variables_, false)) return;
  ::unsetenv("NCCL_DEBUG");
  ::unsetenv("NCCL_DEBUG_FILE");
}

std::string NcclNetworkWatch::warning() const {
  if (!network_) return "";
  const std::string logged = network_in_log(log_);
  if ((has_variables_ || !logged.empty()) && logged != "Socket") return "";
  const std::string obstacle = nccl_obstacle(*network_, root_);
  if (logged.empty() && obstacle.empty() && (network_->kind == kSlingshot || has_open_verbs_device(root_)))
    return "";
  return "NCCL uses TCP sockets between the nodes, although this node has " + network_->kind + " (" +
         network_->device + ")" + (obstacle.empty() ? "" : ", because " + obstacle) + ": " +
         nccl_network_hint(*network_);
}

}  // namespace lockstep
