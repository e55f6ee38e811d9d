#include "comm/failure/pmix_keeper.h"
#include "core/system/launcher.h"
#include "core/system/subprocess.h"

#include <arpa/inet.h>
#include <fcntl.h>
#include <netinet/in.h>
#include <sys/socket.h>
#include <unistd.h>

#include <algorithm>
#include <array>
#include <cstdlib>
#include <filesystem>
#include <string>
#include <vector>

namespace lockstep::comm {
namespace {

/// Standard input closes when the rank exits. Slurm removes the directory when the step ends on this node.
constexpr auto kKeeperScript = R"sh(trap '' INT HUP TERM USR1 USR2; read -r _; left=900
while [ -d "$PMIX_SERVER_TMPDIR" ] && [ $((left -= 1)) -gt 0 ]; do sleep 1; done)sh";

std::vector<int> open_descriptors() {
  std::vector<int> descriptors;
  std::error_code none;
  for (const auto& entry : std::filesystem::directory_iterator("/proc/self/fd", none))
    descriptors.push_back(std::stoi(entry.path().filename()));
  return descriptors;
}

/// `uri` is such as "pmix-server.7;tcp4://127.0.0.1:40000".
bool is_connected_to(int descriptor, const std::string& uri) {
  sockaddr_in peer{};
  socklen_t size = sizeof peer;
  if (::getpeername(descriptor, reinterpret_cast<sockaddr*>(&peer), &size) != 0 || peer.sin_family != AF_INET)
    return false;
  std::array<char, INET_ADDRSTRLEN> host{};
  ::inet_ntop(AF_INET, &peer.sin_addr, host.data(), host.size());
  return uri.ends_with(std::string("//") + host.data() + ":" + std::to_string(ntohs(peer.sin_port)));
}

}  // namespace

void keep_pmix_connection() {
  const char* const uri = std::getenv("PMIX_SERVER_URI2");  // also set by later versions
  if (uri == nullptr || !is_under_slurm_pmix()) return;
  const std::vector<int> descriptors = open_descriptors();
  const auto connection =
      std::ranges::find_if(descriptors, [&](int each) { return is_connected_to(each, uri); });
  std::array<int, 2> input{};
  if (connection == descriptors.end() || ::pipe2(input.data(), O_CLOEXEC) != 0) return;

  constexpr int kKept = 3;
  std::vector<Subprocess::Redirect> redirects{{STDIN_FILENO, input[0]},
                                              {kKept, *connection},
                                              {STDOUT_FILENO, Subprocess::kDevNull},
                                              {STDERR_FILENO, Subprocess::kDevNull}};
  for (const int other : descriptors)  // peers must see this rank's other connections close
    if (other > kKept) redirects.push_back({other, Subprocess::kClosed});
  // The wrapper of `-n` kills the process group of a dead rank.
  const Subprocess keeper({"/bin/sh", "-c", kKeeperScript}, {.redirects = redirects, .own_group = true});
  if (keeper.start_error() != 0) ::close(input[1]);
  ::close(input[0]);
}

}  // namespace lockstep::comm
