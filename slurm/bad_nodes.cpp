#include "slurm/bad_nodes.h"

#include <fcntl.h>
#include <unistd.h>

#include <algorithm>
#include <cerrno>
#include <cstdlib>
#include <cstring>
#include <ctime>
#include <filesystem>
#include <fstream>
#include <map>
#include <sstream>
#include <system_error>

#include "core/error.h"
#include "core/system/input_file.h"

namespace lockstep::slurm {
namespace {

/// By then somebody has repaired the node, or it is no longer part of the cluster.
constexpr std::int64_t kRemembered_s = std::int64_t{7} * 24 * 3600;

std::string variable(const char* name) {
  const char* value = std::getenv(name);
  return value != nullptr ? value : "";
}

bool is_host(const std::string& text) {
  return !text.empty() && text.find_first_not_of(
                              "abcdefghijklmnopqrstuvwxyzABCDEFGHIJKLMNOPQRSTUVWXYZ"
                              "0123456789._-") == std::string::npos;
}

[[noreturn]] void refuse(const std::string& file) {
  throw Error(Fault::config, "cannot write the list of bad nodes '" + file + "': " + std::strerror(errno),
              "set XDG_STATE_HOME to a writable directory");
}

}  // namespace

std::string bad_nodes_file() {
  const std::string state = variable("XDG_STATE_HOME");
  const std::string home = variable("HOME");
  if (state.empty() && home.empty())
    throw Error(Fault::config, "cannot locate the list of bad nodes: HOME is not set", "set XDG_STATE_HOME");
  return (state.empty() ? home + "/.local/state" : state) + "/lockstep/bad-nodes";
}

void record_bad_node(const std::string& host, const std::string& reason) {
  if (!is_host(host))
    throw Error(Fault::config, "'" + host + "' is not a valid node name",
                "use a single name, as printed by `hostname`");
  const std::string file = bad_nodes_file();
  std::error_code ignored;  // open() tells
  std::filesystem::create_directories(std::filesystem::path(file).parent_path(), ignored);
  std::string line = host + ' ' + std::to_string(std::time(nullptr)) + ' ' + reason;
  for (const char line_end : {'\n', '\r'}) std::ranges::replace(line, line_end, ' ');
  line += '\n';
  // One write to the end: lines of several processes do not mix.
  const int list = ::open(file.c_str(), O_WRONLY | O_APPEND | O_CREAT | O_CLOEXEC | O_NONBLOCK, 0644);
  if (list < 0) refuse(file);
  const bool whole = ::write(list, line.data(), line.size()) == static_cast<ssize_t>(line.size());
  if (::close(list) != 0 || !whole) refuse(file);
}

std::vector<BadNode> bad_nodes() {
  std::ifstream list = open_if_regular(bad_nodes_file());
  const std::int64_t oldest = std::time(nullptr) - kRemembered_s;
  std::map<std::string, BadNode> latest;
  for (std::string line; read_line(list, line);) {
    std::istringstream words(line);
    BadNode node;
    if (!(words >> node.host >> node.since) || !is_host(node.host) || node.since < oldest) continue;
    std::getline(words >> std::ws, node.reason);
    BadNode& known = latest[node.host];
    if (node.since >= known.since) known = node;
  }
  std::vector<BadNode> nodes;
  nodes.reserve(latest.size());
  for (auto& [host, node] : latest) nodes.push_back(std::move(node));
  return nodes;
}

}  // namespace lockstep::slurm
